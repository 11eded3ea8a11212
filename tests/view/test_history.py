"""The records sent to the web page, in a bounded history."""

from miniraft.view.model.records import MAX_SHOWN, History, milliseconds, request_record
from miniraft.view.model.requests import KeyAnswer, KeyRequest


def test_timestamps_keep_their_microseconds():
    assert milliseconds("2026-01-02T03:04:05.000006Z") == 1_767_323_045_000.006


def test_long_values_are_truncated():
    request = KeyRequest("put", "k", "v" * 5000, "any", False)
    record = request_record(request, KeyAnswer(True, "OK", "n2", 3), 1.0, writer=False)
    assert record["value"] == "v" * MAX_SHOWN + "… (5000 characters)"
    assert record["member"] == "n2"


def record(kind, number, name="n1"):
    return {"kind": kind, "member": name, "time": float(number)}


def test_old_records_are_evicted_but_the_last_state_of_each_member_stays():
    history = History(capacity=3)
    history.add(record("process", 1))
    history.add(record("answer", 2))
    history.add(record("event", 3))
    assert (history.since_ms, history.end) == (0.0, 3)
    for number in range(4, 8):
        history.add(record("event", number))
    history.add(record("process", 8))
    assert [(each["kind"], each["time"]) for each in history.all()] == [
        ("process", 1),
        ("answer", 2),
        ("event", 6),
        ("event", 7),
        ("process", 8),
    ]
    assert history.since_ms == 5.0
    for number in range(9, 12):
        history.add(record("process", number, "n2"))
    assert [each["time"] for each in history.all()] == [8, 2, 9, 10, 11], "the later one of n1 replaced it"


def test_after_returns_the_newer_records():
    history = History(capacity=3)
    for number in range(5):
        history.add(record("event", number))
    assert [each["time"] for each in history.after(3)] == [3, 4]
    assert history.after(5) == []
    assert history.after(1) is None, "some of these records were evicted"
