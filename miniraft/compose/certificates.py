"""Issues the cluster's certificates. The CAs' private keys are in a volume that no member mounts."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from miniraft.certs.__main__ import warn
from miniraft.certs.directory import CertificateDirectory
from miniraft.certs.leaves import Member, Request
from miniraft.certs.make import CaIsDueError, make
from miniraft.common.deployment import COMPOSE_MEMBERS

if TYPE_CHECKING:
    from pathlib import Path

    from cryptography.hazmat.primitives.asymmetric import ec

_MEMBERS = tuple(Member(name, ()) for name in COMPOSE_MEMBERS)
_CA_KEYS = ("ca.key", "peer-ca.key")


class _SplitDirectory(CertificateDirectory):
    """A directory of certificates whose CAs have their keys in another."""

    def __init__(self, shared: CertificateDirectory, private: CertificateDirectory) -> None:
        super().__init__(shared.path)
        self._shared = shared
        self._private = private

    def _holder(self, name: str) -> CertificateDirectory:
        return self._private if name in _CA_KEYS else self._shared

    def exists(self, name: str) -> bool:
        return self._holder(name).exists(name)

    def key(self, name: str) -> ec.EllipticCurvePrivateKey:
        return self._holder(name).key(name)

    def write_key(self, name: str, key: ec.EllipticCurvePrivateKey, *, replace: bool = False) -> None:
        self._holder(name).write_key(name, key, replace=replace)


def issue(certs: Path, ca_keys: Path, *, clients: tuple[str, ...] = (), renew: bool = False) -> None:
    """Creates the missing certificates. Raises CertificateError and OSError."""
    shared = CertificateDirectory(certs)
    private = CertificateDirectory(ca_keys)
    with private.locked():
        is_new = not any(certs.glob("*.crt"))
        for key in _CA_KEYS:
            if shared.exists(key):  # a volume of release 0.10 or earlier
                private.write_key(key, shared.key(key), replace=True)
                (certs / key).unlink()
            elif is_new:  # with the old key, the deleted certificates would stay valid
                (ca_keys / key).unlink(missing_ok=True)
        directory = _SplitDirectory(shared, private)
        with suppress(CaIsDueError):  # the second renewal reports that, once it has handled the other clients
            make(directory, Request(_MEMBERS, extra_clients=clients, renew=renew, needs_client=True))
        if renew:  # also the clients of earlier commands
            make(directory, Request((), renew=True), warn)
