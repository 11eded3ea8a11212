"""The table of cases in storage/log/recovery.py, one test or more for each."""

from hashlib import sha256

import pytest

from miniraft.raft.entry import encode_entries
from miniraft.raft.state import HardState, SnapshotMetadata
from miniraft.storage.log.records import (
    FORMAT_VERSION,
    HEADER_BYTES,
    MAX_PAYLOAD_BYTES,
    SECTOR_BYTES,
    WalError,
    WalMetadata,
    decode_header,
    encode_record,
)
from miniraft.storage.log.recovery import Case, LogRefused, read_log
from miniraft.storage.log.write_ahead_log import create_log, open_log
from tests.storage.log.log_building import BOOTSTRAP, CONFIG, FIRST, METADATA, entries, record_offsets
from tests.support.lossy_disk import LossyDisk


def build_log(steps, segment_bytes=1 << 20, *, reserve=False):
    """Returns a disk with a log; after each step (a list of appends) it is synced."""
    disk = LossyDisk(reserve=reserve)
    log = create_log(disk, METADATA, BOOTSTRAP, segment_bytes=segment_bytes)
    for step in steps:
        for appended in step:
            log.append(*appended)
        log.sync()
    log.close()
    return disk


def bytes_of(disk, name=FIRST):
    return bytearray(disk.read(name))


def with_bytes(disk, content, name=FIRST):
    file = disk.names[name]
    file.current, file.durable, file.reserved = bytearray(content), bytes(content), 0
    return disk


def refused(disk, case, expected=None):
    before = {name: disk.read(name) for name in disk.list()}
    with pytest.raises(LogRefused) as raised:
        open_log(disk, expected)
    assert raised.value.case is case
    assert {name: disk.read(name) for name in disk.list()} == before
    error = raised.value
    assert str(error).startswith(f"log refused: {case.value} in {error.name} at offset {error.offset}: ")
    return raised.value


def open_truncated(disk, offset):
    """Opens the log, checks that it is durably truncated at `offset`, and returns the recovered state."""
    log, recovered = open_log(disk)
    assert [repair for repair in recovered.repairs if f"{FIRST}: truncated at offset {offset}:" in repair]
    log.close()
    again = disk.after_power_loss(lambda: True)
    assert read_log(again).recovered.repairs == []
    again_recovered = open_log(disk.after_power_loss(lambda: False))[1]
    assert again_recovered.entries == recovered.entries
    assert again_recovered.repairs == []
    return recovered


THREE_RECORDS = [
    [(None, entries(1, 3, data=b"a" * 700))],
    [(HardState(1, 2, 3), ())],
    [(None, entries(4, 3, data=b"b" * 700))],
]


def test_clean_end():
    disk = build_log(THREE_RECORDS)
    assert read_log(disk).end_offset == len(disk.read(FIRST))
    _, recovered = open_log(disk)
    assert (len(recovered.entries), recovered.repairs) == (6, [])


def test_zero_tail_is_overwritten():
    disk = build_log(THREE_RECORDS, reserve=True)
    assert read_log(disk).end_offset < len(disk.read(FIRST))
    log, recovered = open_log(disk)
    assert recovered.repairs == []
    log.append(None, entries(7, 1))
    log.sync()
    assert len(open_log(disk.after_power_loss(lambda: False))[1].entries) == 7


def test_torn_tail_file_ends_in_the_record():
    disk = build_log(THREE_RECORDS)
    whole = bytes_of(disk)
    *_, start, end = record_offsets(disk)
    for length in (start + 1, start + HEADER_BYTES - 1, start + HEADER_BYTES, start + 1000, end - 1):
        recovered = open_truncated(with_bytes(build_log(THREE_RECORDS), whole[:length]), start)
        assert recovered.entries == entries(1, 3, data=b"a" * 700)
        assert recovered.hard_state == HardState(1, 2, 3)


@pytest.mark.parametrize("sector_bytes", [512, 4096])
def test_torn_tail_any_one_sector_of_the_last_record_lost(sector_bytes):
    steps = [*THREE_RECORDS[:2], [(None, entries(4, 3, data=b"b" * 7000))]]
    disk = build_log(steps)
    whole = bytes_of(disk)
    *_, start, end = record_offsets(disk)
    for sector in range(start // sector_bytes, (end - 1) // sector_bytes + 1):
        lost = bytearray(whole)
        first, last = max(start, sector * sector_bytes), min(end, (sector + 1) * sector_bytes)
        lost[first:last] = bytes(last - first)
        if not any(lost[start:]):
            continue
        assert len(open_truncated(with_bytes(build_log(steps), lost), start).entries) == 3


def test_torn_tail_first_of_two_unsynced_records_lost_and_the_second_intact():
    steps = [
        *THREE_RECORDS[:1],
        [(None, entries(4, 1, data=b"b" * 1500)), (None, entries(5, 1, data=b"c" * 1500))],
    ]
    disk = build_log(steps)
    lost = bytes_of(disk)
    start = record_offsets(disk)[-3]
    sector = (start // SECTOR_BYTES + 1) * SECTOR_BYTES
    lost[sector : sector + SECTOR_BYTES] = bytes(SECTOR_BYTES)
    assert len(open_truncated(with_bytes(disk, lost), start).entries) == 3


def test_the_same_loss_is_damage_when_a_later_record_says_it_had_been_synced():
    disk = build_log(
        [
            *THREE_RECORDS[:1],
            [(None, entries(4, 1, data=b"b" * 1500))],
            [(None, entries(5, 1, data=b"c" * 1500))],
        ]
    )
    lost = bytes_of(disk)
    start = record_offsets(disk)[-3]
    sector = (start // SECTOR_BYTES + 1) * SECTOR_BYTES
    lost[sector : sector + SECTOR_BYTES] = bytes(SECTOR_BYTES)
    error = refused(with_bytes(disk, lost), Case.DAMAGED_RECORD)
    assert (error.name, error.offset) == (FIRST, start)
    assert "`etcdctl-py member remove 8e9e05c52164694d`" in str(error)
    assert "`etcdctl-py member add NAME --learner --peer-urls=URL`" in str(error)
    assert str(error).endswith("does-not-start.md"), "the other procedure is only a link"


def test_a_later_header_proves_the_sync_even_if_its_payload_is_torn():
    disk = build_log(
        [
            *THREE_RECORDS[:1],
            [(None, entries(4, 1, data=b"b" * 1500))],
            [(None, entries(5, 1, data=b"c" * 1500))],
        ]
    )
    lost = bytes_of(disk)
    start, last, _ = record_offsets(disk)[-3:]
    sector = (start // SECTOR_BYTES + 1) * SECTOR_BYTES
    lost[sector : sector + SECTOR_BYTES] = bytes(SECTOR_BYTES)
    assert refused(with_bytes(disk, lost[: last + HEADER_BYTES]), Case.DAMAGED_RECORD).offset == start


@pytest.mark.medium
@pytest.mark.parametrize("in_last", [True, False], ids=["last record", "earlier record"])
def test_a_flipped_bit_is_damage_wherever_it_is(in_last):
    steps = [
        [(HardState(1, 2, 0), entries(1, 2, data=b"a" * 300))],
        [(None, entries(3, 2, data=bytes(1300)))],
    ]
    offsets = record_offsets(build_log(steps))
    whole = bytes_of(build_log(steps))
    region = range(offsets[-2], offsets[-1]) if in_last else range(offsets[-2])
    for position in region:
        flipped = bytearray(whole)
        flipped[position] ^= 1 << position % 8
        disk = with_bytes(build_log(steps), flipped)
        with pytest.raises(LogRefused) as raised:
            open_log(disk)
        assert raised.value.offset <= position < raised.value.offset + 2800
        assert raised.value.offset in offsets
        assert raised.value.case is (Case.MISSING_HEAD if position < offsets[1] else Case.DAMAGED_RECORD)


def test_damage_in_a_segment_that_is_not_the_last_is_refused_even_at_its_end():
    disk = many_segments(value_bytes=500)
    start, end = record_offsets(disk)[-2:]
    whole = bytes_of(disk)
    error = refused(with_bytes(disk, whole[: end - 100]), Case.DAMAGED_RECORD)
    assert (error.name, error.offset) == (FIRST, start)
    assert "later segments follow" in str(error)
    assert refused(with_bytes(disk, whole[:start]), Case.BROKEN_CHAIN).name == disk.list()[1]
    zeroed = whole[:start] + bytes(end - start)
    assert refused(with_bytes(disk, zeroed), Case.BROKEN_CHAIN).name == disk.list()[1]


def test_a_damaged_length_allocates_nothing():
    disk = build_log(THREE_RECORDS)
    content = bytes_of(disk)
    start = record_offsets(disk)[1]
    content[start + 8 : start + 12] = (0xFFFFFFFF).to_bytes(4, "little")
    refused(with_bytes(disk, content), Case.DAMAGED_RECORD)
    with pytest.raises(ValueError, match="exceeds the limit"):
        encode_record(3, bytes(MAX_PAYLOAD_BYTES + 1), 0, 0, 0)


def test_a_record_at_the_wrong_offset_is_damage():
    same = [
        [(None, entries(1, 1, data=b"a" * 464))],
        [(None, entries(2, 1, data=b"a" * 464))],
        [(HardState(1, 1, 1), ())],
    ]
    disk = build_log(same)
    content = bytes_of(disk)
    first, second, third = record_offsets(disk)[1:4]
    assert second - first == third - second
    content[second:third] = content[first:second]
    assert refused(with_bytes(disk, content), Case.DAMAGED_RECORD).offset == second


def test_a_record_of_another_log_at_the_same_offset_breaks_the_chain():
    mine, other = (
        build_log(THREE_RECORDS),
        build_log([[(None, entries(1, 3, data=b"z" * 700))], *THREE_RECORDS[1:]]),
    )
    content = bytes_of(mine)
    first, second = record_offsets(mine)[1:3]
    content[first:second] = bytes_of(other)[first:second]
    assert refused(with_bytes(mine, content), Case.BROKEN_CHAIN).offset == second


def test_a_value_that_holds_a_record_is_not_mistaken_for_one():
    """A client cannot make a torn tail look like damage by sending records as values."""
    forged, _ = encode_record(3, b"payload", 5000, 1 << 30, 0)
    payload = b"".join(b"\0" * shift + forged for shift in range(8)) * 3
    disk = build_log([*THREE_RECORDS[:2], [(None, entries(4, 1, data=payload))]])
    start, end = record_offsets(disk)[-2:]
    recovered = open_truncated(with_bytes(disk, bytes_of(disk)[: end - 1]), start)
    assert len(recovered.entries) == 3


def many_segments(value_bytes=900):
    return build_log(
        [[(None, entries(index, 1, data=b"x" * value_bytes))] for index in range(1, 10)], segment_bytes=2000
    )


def test_missing_segment():
    disk = many_segments()
    gone = disk.list()[1]
    disk.remove(gone)
    error = refused(disk, Case.MISSING_SEGMENT)
    assert "number 0000000000000001" in str(error)
    assert "Put the missing file back" in str(error)


def test_missing_first_segment_that_no_snapshot_covers():
    disk = many_segments()
    disk.remove(FIRST)
    error = refused(disk, Case.MISSING_ENTRIES)
    assert "newest snapshot ends with 0" in str(error)


def test_a_missing_last_segment_is_not_detected():
    """It looks as if it had never been created. The loss of any other needed segment is detected."""
    disk = many_segments()
    disk.remove(disk.list()[-1])
    assert open_log(disk)[1].repairs == []


@pytest.mark.parametrize("content", [b"", bytes(4096), b"\x01" * 100])
def test_missing_head(content):
    disk = many_segments()
    last = disk.list()[-1]
    error = refused(with_bytes(disk, content, last), Case.MISSING_HEAD)
    assert (error.name, error.offset) == (last, 0)


def test_unfinished_segments_are_removed():
    disk = many_segments()
    unfinished = "0000000000000009-00000000000000ff.wal.tmp"
    disk.create(unfinished, 4096)
    _, recovered = open_log(disk)
    assert recovered.repairs == [f"{unfinished}: unfinished segment removed"]
    assert unfinished not in disk.list()
    assert len(recovered.entries) == 9


def test_other_files_are_left_alone():
    disk = many_segments()
    disk.create("notes.txt")
    open_log(disk)
    assert "notes.txt" in disk.list()


def test_segment_of_another_member():
    disk = many_segments()
    other = LossyDisk()
    create_log(other, WalMetadata(METADATA.cluster_id, 0x77), BOOTSTRAP, segment_bytes=2000)
    error = refused(with_bytes(disk, other.read(FIRST), disk.list()[-1]), Case.FOREIGN_SEGMENT)
    assert "belongs to member 77 of cluster c1, this log to member 8e9e05c52164694d of cluster c1" in str(
        error
    )


def test_log_of_an_unexpected_member():
    error = refused(many_segments(), Case.FOREIGN_SEGMENT, WalMetadata(METADATA.cluster_id, 0x77))
    assert "Start each member with its own data directory" in str(error)


def test_renamed_segment():
    disk = many_segments()
    last = disk.list()[-1]
    error = refused(with_bytes(disk, disk.read(disk.list()[-2]), last), Case.FOREIGN_SEGMENT)
    assert "it was written as number" in str(error)


def test_segment_of_another_history():
    """The same member, wiped and started again, with one old segment left."""
    disk, other = many_segments(), LossyDisk()
    log = create_log(other, METADATA, BOOTSTRAP, segment_bytes=2000)
    for index in range(1, 10):
        log.append(None, entries(index, 1, data=b"y" * 900))
        log.sync()
    last = disk.list()[-1]
    refused(with_bytes(disk, other.read(last), last), Case.BROKEN_CHAIN)


def crafted(*records):
    """Returns a log with records that are valid but should never be written."""
    disk = build_log([])
    content = bytes_of(disk)

    chain = decode_header(bytes(content), 0).chain
    for kind, payload in records:
        record, chain = encode_record(kind, payload, len(content), 0, chain)
        content += record
    return with_bytes(disk, content)


def test_gap_between_entries():

    error = refused(crafted((3, encode_entries(entries(2, 1)))), Case.MISSING_ENTRIES)
    assert "found entry 2, expected one from 1 to 1" in str(error)


@pytest.mark.parametrize(
    ("record", "reason"),
    [
        ((9, b"future"), "a record of kind 9"),
        ((2, b"short"), "a hard state of 5 bytes"),
        ((3, b""), "a record without entries"),
        ((3, b"half an entry"), "cut off"),
        ((4, b"short"), "too short"),
        ((1, b"head"), "a record of kind 1"),
    ],
)
def test_unknown_record(record, reason):
    error = refused(crafted(record), Case.UNKNOWN_RECORD)
    assert reason in str(error)
    assert "Start the version that wrote it" in str(error)


def test_the_format_does_not_change_without_its_version():
    """If this fails, raise FORMAT_VERSION and add an upgrade: members would misread their existing logs."""
    disk = build_log([[(HardState(2, 3, 1), entries(1, 2))], [(None, (), SnapshotMetadata(1, 1, CONFIG))]])
    assert (FORMAT_VERSION, sha256(bytes_of(disk)).hexdigest()[:16]) == (1, "436aa6fb742816ed")


def test_other_format_version():
    disk = build_log([])
    record, _ = encode_record(1, (FORMAT_VERSION + 1).to_bytes(8, "little") + bytes(100), 0, 0, 0)
    error = refused(with_bytes(disk, record), Case.UNKNOWN_RECORD)
    assert f"format version {FORMAT_VERSION + 1}, this program reads version {FORMAT_VERSION}" in str(error)


def test_commit_index_beyond_the_entries_is_reset():
    disk = build_log(
        [[(HardState(1, 1, 0), entries(1, 2))], [(HardState(1, 1, 4), entries(3, 2, data=b"x" * 2000))]]
    )
    start = record_offsets(disk)[-2]
    _, recovered = open_log(with_bytes(disk, bytes_of(disk)[: start + 10]))
    assert recovered.hard_state == HardState(1, 1, 2)
    assert any("commit index 4 reset to 2" in repair for repair in recovered.repairs)

    disk = disk.after_power_loss(lambda: False)
    log, recovered = open_log(disk)
    assert recovered.repairs == []
    log.append(None, entries(3, 2))
    assert read_log(disk).recovered.hard_state.commit == 2, "the new entries are not committed"


def test_damage_is_found_before_a_large_preallocated_space():
    disk = build_log([[(None, entries(1, 1, data=b"x" * 300_000))], [(None, entries(2, 1))]])
    _, start, end, _ = record_offsets(disk)
    content = bytes_of(disk) + bytes(600_000)
    content[start:end] = bytes(end - start)
    refused(with_bytes(disk, content), Case.DAMAGED_RECORD)


def test_read_log_changes_nothing():
    disk = build_log(THREE_RECORDS)
    *_, start, end = record_offsets(disk)
    with_bytes(disk, bytes_of(disk)[: end - 3])
    before, calls = disk.read(FIRST), disk.calls
    contents = read_log(disk, METADATA)
    assert f"truncated at offset {start}: the last write was incomplete" in contents.recovered.repairs[0]
    assert contents.end_offset == start
    assert len(contents.recovered.entries) == 3
    assert (disk.read(FIRST), disk.calls) == (before, calls)
    with pytest.raises(WalError, match="no log in this directory"):
        read_log(LossyDisk())


def test_purged_log_with_its_snapshot_in_the_head_only():
    disk = LossyDisk()
    log = create_log(disk, METADATA, BOOTSTRAP, segment_bytes=2000)
    for index in range(1, 20):
        log.append(HardState(1, 5, index), entries(index, 1, data=b"x" * 900))
        log.append(None, (), SnapshotMetadata(index, 1, CONFIG))
    log.purge(19, 1)
    for name in disk.list()[:-1]:
        disk.remove(name)
    disk.sync_directory()
    _, recovered = open_log(disk)
    assert recovered.snapshot == SnapshotMetadata(19, 1, CONFIG)
    assert recovered.hard_state == HardState(1, 5, 19)
