"""The file `member/identity`: a `DirectoryIdentity` as one line of JSON, replaced atomically."""

from __future__ import annotations

import json
from random import SystemRandom
from typing import TYPE_CHECKING

from miniraft.datadir import layout
from miniraft.datadir.disk import replace_file
from miniraft.member.identity.ids import DirectoryIdentity, directory_id_in, format_id, new_identity

if TYPE_CHECKING:
    from pathlib import Path

    from miniraft.datadir.keyspace.lmdb_store import LmdbStore

_RESTORED_BIT = 1 << 32  # above the hash, so that a restored lineage is never 0


def read_identity(root: Path) -> DirectoryIdentity:
    """Reads the identity of the data directory `root`. Raises OSError, and ValueError for a damaged file."""
    try:
        fields = json.loads(layout.identity_file(root).read_bytes())
        identity = DirectoryIdentity(
            int(fields["id"], 16), int(fields["lineage"], 16), fields["established"], "catching_up" in fields
        )
    except (KeyError, TypeError) as error:
        raise ValueError(f"{error!r}") from error
    if not directory_id_in(identity.id) or not all(0 <= number < 1 << 64 for number in identity[:2]):
        raise ValueError("its numbers are out of range")
    return identity


def write_identity(root: Path, identity: DirectoryIdentity) -> None:
    """Durably replaces member/identity in the data directory `root`. Blocks. Raises OSError."""
    fields = {
        "id": format_id(identity.id),
        "lineage": format_id(identity.lineage),
        "established": identity.is_established,
    }
    if identity.is_catching_up:
        fields["catching_up"] = True
    replace_file(layout.identity_file(root), json.dumps(fields) + "\n")


def restored_identity(store: LmdbStore) -> DirectoryIdentity:
    """Returns the identity of a directory whose store holds a restored snapshot, and no members yet.

    Members that are restored from the same data arrive at the same lineage without talking. Blocks.
    """
    store.commit_now()
    return new_identity(SystemRandom(), restored_lineage(store))


def restored_lineage(store: LmdbStore) -> int:
    """Returns the lineage of a restored keyspace that has not applied any entry yet. Blocks."""
    return _RESTORED_BIT | store.committed_state().hash(with_membership=False)


def is_restored_lineage(lineage: int) -> bool:
    """Whether a lineage comes from a restore. That of a forced start is a random number of 64 bits."""
    return _RESTORED_BIT <= lineage < 2 * _RESTORED_BIT
