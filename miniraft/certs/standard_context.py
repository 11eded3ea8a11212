"""Python's own TLS context, even if truststore (or pip-system-certs) has replaced `ssl.SSLContext`.

truststore's class forwards to an inner context, which would skip our checks in the handshake and trust the
system's CAs beside the given ones. So our contexts do not inherit from it. Without truststore,
`StandardContext` is a plain subclass of `ssl.SSLContext`.
"""

from __future__ import annotations

import _ssl
import ssl
from functools import cache
from typing import TYPE_CHECKING, Any, Self

# Python's setters of these call `super(SSLContext, SSLContext)`, which recurses once that name is replaced.
_SETTINGS = ("maximum_version", "minimum_version", "options", "verify_flags", "verify_mode")


def _injected_classes() -> list[type]:
    """Returns the classes of truststore, or of pip's copy of it, among `ssl.SSLContext` and its bases."""
    bases = getattr(ssl.SSLContext, "__mro__", ())  # a user's test may have replaced it with a mock
    return [base for base in bases if "truststore" in base.__module__.split(".")]


if TYPE_CHECKING:
    from ssl import SSLContext as _Base
else:
    _Base = _injected_classes()[-1].__base__ if _injected_classes() else ssl.SSLContext


class StandardContext(_Base):
    """A context that trusts only the CAs that it is given."""

    if _injected_classes() and ssl.SSLContext not in _injected_classes():
        # gevent or eventlet has subclassed truststore's class, and only its method can wrap their sockets.
        wrap_socket = vars(ssl.SSLContext).get("wrap_socket", _Base.wrap_socket)

    def __new__(cls, protocol: int) -> Self:
        """Looks for truststore each time, because a program may inject it after this module's import."""
        chosen: Any = cls
        if _injected_classes():
            chosen = _adapted(chosen, ssl.SSLContext)
        context: Self = super().__new__(chosen, protocol)
        return context


@cache
def _adapted(ours: type, injected: type) -> type:
    """Returns a subclass of `ours` that works while `ssl.SSLContext` is `injected`."""
    native = vars(_ssl._SSLContext)
    properties = {name: getattr(_Base, name).setter(native[name].__set__) for name in _SETTINGS}
    # uvloop and aiohttp require `isinstance(context, ssl.SSLContext)`, which also accepts this attribute.
    properties["__class__"] = property(lambda _: injected)
    return type(ours.__name__, (ours,), properties)
