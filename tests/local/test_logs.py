"""Following a log, and what is taken from a member's."""

import json

from miniraft.local.logs import READ_BYTES, MemberLog, Tail, parse_line


def line(message, level="info", ts="2026-01-02T03:04:05.000000Z", **fields):
    return json.dumps({"level": level, "ts": ts, "caller": "x:1", "msg": message, **fields})


def test_only_new_and_complete_lines_are_read(tmp_path):
    file = tmp_path / "log"
    assert Tail(file).read() == []
    file.write_text("of the last run\n")
    tail = Tail(file)
    file.write_text("of the last run\none\u2028line\ntw")
    assert tail.read() == ["one\u2028line"]
    file.write_text("of the last run\none\u2028line\ntwo\nthr")
    assert (tail.read(), tail.read()) == (["two"], [])
    file.write_text("rotated\n")
    assert tail.read() == ["rotated"]


def test_a_long_file_is_read_whole_in_bounded_portions(tmp_path):
    file = tmp_path / "log"
    file.write_text("short\n" * 300_000 + "x" * 3 * READ_BYTES + "\nlast\n")
    portions = list(iter(Tail(file, from_start=True).read, []))
    assert "".join(map("".join, portions)) == file.read_text().replace("\n", "")
    assert max(len("".join(portion)) for portion in portions) < 2 * READ_BYTES


def test_which_lines_are_remarks():
    assert parse_line(line("elected leader", logger="raft", term=2))[1:] == ("elected leader", "election")
    assert parse_line(line("slow disk", "warn", took="2s")).text == "slow disk (took 2s)"
    fields = {"logger": "peer", "peer": "member n1 (1f)", "url": "u", "error": "reset", "fix": "start it"}
    lost = parse_line(line("lost connection to peer", "warn", **fields))
    assert lost.text == "lost connection to member n1: reset; start it"
    assert parse_line(line("cannot", "fatal", error="x")).kind == "problem"
    for quiet in (line("ready to serve client requests"), line("vote", "debug", logger="raft"), "   ", ""):
        assert parse_line(quiet) is None


def test_a_malformed_line_is_a_problem():
    assert parse_line("ValueError: oops").text == "ValueError: oops"
    assert parse_line('  File "x.py", line 1') is None
    for odd in ("[]", "7", '"x"', "{}", '{"level": 1, "ts": 2, "msg": 3}', "\ufffd\ufffd"):
        assert parse_line(odd).kind == "problem"
    assert len(parse_line("x" * 10000).text) == 1000


def test_a_warning_that_repeats_is_shown_twice_a_minute_but_every_error(tmp_path):
    log = MemberLog(tmp_path / "n1.log")
    entries = [
        line(message, level, f"2026-01-01T00:00:{second:02}Z", took=second)
        for second in range(0, 60, 10)
        for message, level in (("slow", "warn"), ("broken", "error"))
    ]
    (tmp_path / "n1.log").write_text("\n".join(entries) + "\n")
    texts = [remark.text for remark in log.read()]
    assert [text for text in texts if text.startswith("slow")] == ["slow (took 0)", "slow (took 30)"]
    assert len(texts) == 2 + 6
