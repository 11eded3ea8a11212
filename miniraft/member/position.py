"""The store's position in the log: the applied index, its term and the membership at that index.

It is stored under etcd's key names, in the same transaction as the changes it covers, so that
after a crash exactly the missing entries are replayed.
"""

from __future__ import annotations

import json
import struct
from typing import TYPE_CHECKING

from miniraft.raft.state import ConfigState, SnapshotMetadata
from miniraft.storage.store import BUCKET_NAMES, Bucket

if TYPE_CHECKING:
    from miniraft.storage.store import Store

FIRST_TERM = 1  # of a new or restored cluster, until its first election

# Keys in Bucket.META
APPLIED_INDEX_KEY = b"consistent_index"
TERM_KEY = b"term"
CONFIG_KEY = b"confState"
NUMBER = struct.Struct(">Q")


def store_position(store: Store, index: int, term: int) -> None:
    """Records that the store contains everything up to the entry at `index`, which is of `term`."""
    store_index(store, index)
    store.put(Bucket.META, TERM_KEY, NUMBER.pack(term))


def store_index(store: Store, index: int) -> None:
    """Records the applied index in the store, for an entry whose term is already recorded."""
    store.put(Bucket.META, APPLIED_INDEX_KEY, NUMBER.pack(index))


def store_config(store: Store, config: ConfigState) -> None:
    """Records the Raft configuration as of the applied index."""
    state: dict[str, object] = {"voters": list(config.voters)}
    if config.learners:
        state["learners"] = list(config.learners)
    state["auto_leave"] = False
    store.put(Bucket.META, CONFIG_KEY, json.dumps(state, separators=(",", ":")).encode())


def load_position(store: Store) -> SnapshotMetadata:
    """Returns the store's position; for an empty store, index 0 and no members.

    Raises ValueError if the stored position is malformed.
    """
    index = load_number(store, Bucket.META, APPLIED_INDEX_KEY)
    term = load_number(store, Bucket.META, TERM_KEY)
    return SnapshotMetadata(index, term, _load_config(store))


def load_number(store: Store, bucket: Bucket, key: bytes) -> int:
    """Returns the number stored under a key, or 0 if the key is missing. Raises ValueError if malformed."""
    value = store.get(bucket, key)
    if value is None:
        return 0
    if len(value) != NUMBER.size:
        place = f"{BUCKET_NAMES[bucket].decode()}/{key.decode()}"
        raise ValueError(f"{place} holds {len(value)} bytes, not {NUMBER.size}: {value[:32]!r}")
    return int.from_bytes(value, "big")


def _load_config(store: Store) -> ConfigState:
    value = store.get(Bucket.META, CONFIG_KEY)
    if value is None:
        return ConfigState((), ())
    try:
        state = json.loads(value)
        voters = tuple(sorted(int(member_id) for member_id in state.get("voters") or ()))
        learners = tuple(sorted(int(member_id) for member_id in state.get("learners") or ()))
    except (AttributeError, TypeError, ValueError) as error:
        raise ValueError(f"meta/{CONFIG_KEY.decode()} cannot be read ({error}): {value[:200]!r}") from error
    return ConfigState(voters, learners)
