"""Raft's messages keep their bytes, for rolling upgrades. Release 0.11.1 wrote `raft_messages.txt`."""

from dataclasses import fields, replace
from pathlib import Path

from miniraft.raft import message as rpc
from miniraft.raft.entry import Entry, EntryKind
from miniraft.server.peers.codec import MessageEncoder, decode_batch

CHOICES = {
    **{flag: [False, True] for flag in ("pre_vote", "is_transfer", "saw_disconnect")},
    "reason": list(rpc.RejectReason),
    "reception": list(rpc.Reception),
    "result": [result for result in rpc.VoteResult if result != rpc.VoteResult.NOT_A_VOTER],  # never sent
}


def examples():
    """Yields each kind of message, with another number in each field, and with each flag and enum value."""
    for name in sorted({kind.__name__ for kind in rpc.Message.__subclasses__()} - {"InstallSnapshot"}):
        kind = getattr(rpc, name)
        choices = {field.name: CHOICES.get(field.name, [22 - at]) for at, field in enumerate(fields(kind))}
        if kind is rpc.AppendEntries:
            choices["entries"] = [[Entry(19, 20 + number, number, b"data") for number in EntryKind]]
        elif kind is rpc.ForwardProposals:
            choices["entries"] = [[Entry(0, 0, number, b"data") for number in EntryKind]]
        message = kind(**{field: values[0] for field, values in choices.items()})
        yield name, message
        for field, values in choices.items():
            for value in values[1:]:
                yield f"{name}.{field}={value:d}", replace(message, **{field: value})


def test_messages_are_written_and_read_as_by_the_last_release():
    recorded = dict(map(str.split, Path(__file__).with_name("raft_messages.txt").read_text().splitlines()))
    assert {name: MessageEncoder().encode(message).hex() for name, message in examples()} == recorded
    for name, message in examples():
        assert decode_batch(bytes.fromhex(recorded[name]), message.sender, message.receiver) == ([message], 0)
