"""Finds the prefixes under which Kubernetes's API servers keep their keys.

`history` and `revert` look at the first 50 entries below `/`, and at a `registry/` in each. On OpenShift,
they take a namespace's objects from both `/kubernetes.io/` and `/openshift.io/`.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from miniraft.cli.keys import kubernetes
from miniraft.client import PermissionDeniedError, prefix

if TYPE_CHECKING:
    from miniraft.client import Client

_MAX_FOLDERS = 50  # each takes up to four requests


class Roots(NamedTuple):
    """The values of --etcd-prefix that are in use."""

    main: list[bytes]  # with Namespace objects: each is a Kubernetes cluster of its own
    further: list[bytes]  # of API servers that extend one, such as OpenShift's


def find_roots(client: Client) -> Roots:
    """Returns the prefixes that hold Kubernetes objects. Raises the client's errors.

    It searches the top-level folders (key prefixes), and a `registry/` in each.
    """
    roots = Roots([], [])

    def first_value(start: bytes) -> bytes | None:
        return next((pair.value for pair in client.get_range(prefix(start), limit=1)), None)

    def is_object(start: bytes) -> bool:
        value = first_value(start) or b""
        return bool(kubernetes.read_encrypted(value) or kubernetes.read_object(value))

    with suppress(PermissionDeniedError):
        listed = islice(client.list_folder("/"), _MAX_FOLDERS)
        for folder in dict.fromkeys((kubernetes.ROOT, *(entry.key for entry in listed if entry.is_folder))):
            if own := [root for root in (folder, folder + b"registry/") if is_object(root + b"namespaces/")]:
                roots.main.extend(own)
            elif folder != kubernetes.ROOT and is_object(folder):
                roots.further.append(folder)
    return roots
