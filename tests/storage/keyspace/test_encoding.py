"""The store uses etcd's encoding, so that both compute the same hashes."""

from hypothesis import given
from hypothesis import strategies as st

from miniraft.pb.kv_pb2 import KeyValue
from miniraft.storage.keyspace.encoding import (
    SCHEDULED_COMPACTION_KEY,
    encode_pair,
    is_tombstone,
    main_of,
    revision_keys,
    tombstone_key,
)
from miniraft.storage.store import Bucket
from tests.storage.keyspace.helpers import compact, delete, new_keyspace, put

_revisions = st.integers(0, 2**63 - 2)


def test_rows():
    keyspace = new_keyspace(-1)
    store = keyspace._store
    put(keyspace, b"k", b"v")
    put(keyspace, b"l", lease=-1)
    delete(keyspace, b"k", b"m")
    assert list(store.scan(Bucket.KEY)) == [
        (b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0", b"\n\x01k\x10\x02\x18\x02 \x01*\x01v"),
        (b"\0\0\0\0\0\0\0\x03_\0\0\0\0\0\0\0\0", b"\n\x01l\x10\x03\x18\x03 \x010" + b"\xff" * 9 + b"\x01"),
        (b"\0\0\0\0\0\0\0\x04_\0\0\0\0\0\0\0\0t", b"\n\x01k"),
        (b"\0\0\0\0\0\0\0\x04_\0\0\0\0\0\0\0\x01t", b"\n\x01l"),
    ]
    compact(keyspace, 2, finish=False)
    assert store.get(Bucket.META, SCHEDULED_COMPACTION_KEY) == b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0"


@given(_revisions, _revisions, _revisions, _revisions)
def test_byte_order_is_revision_order(main, sub, other_main, other_sub):
    (one,), (other,) = revision_keys(main, sub, 1), revision_keys(other_main, other_sub, 1)
    assert (one < other) == ((main, sub) < (other_main, other_sub))
    assert one < tombstone_key(main, sub)
    if one < other:
        assert tombstone_key(main, sub) < other
    assert main_of(one) == main_of(tombstone_key(main, sub)) == main
    assert is_tombstone(tombstone_key(main, sub))
    assert not is_tombstone(one)


@given(
    st.binary(min_size=1), _revisions, _revisions, _revisions, st.binary(), st.integers(-(2**63), 2**63 - 1)
)
def test_pairs_are_encoded_as_protobuf_does(key, create_revision, mod_revision, version, value, lease):
    pair = KeyValue(
        key=key,
        create_revision=create_revision + 1,
        mod_revision=mod_revision + 1,
        version=version + 1,
        value=value,
        lease=lease,
    )
    encoded = encode_pair(key, create_revision + 1, mod_revision + 1, version + 1, value, lease)
    assert encoded == pair.SerializeToString()
