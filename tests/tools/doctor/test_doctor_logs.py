"""`doctor --from-log` on made-up lines. test_doctor_real_logs.py has those of real members."""

import gzip
import json
import re
import socket
import tracemalloc
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import miniraft
from miniraft.common.loss import without_destructive_advice
from miniraft.server.peers.handshake import RefusalKind
from miniraft.tools.doctor.logs.lines import classify
from miniraft.tools.doctor.logs.table import LINES, MESSAGES
from tests.support.etcdctl import run_ours
from tests.tools.doctor.log_reports import findings, problems, report


def line(message, level="warn", at=0, caller="etcdserver/a.go:1", **fields):
    """`at` is in seconds from 10:00 on 1 January."""
    time = datetime(2026, 1, 1, 10, tzinfo=UTC) + timedelta(seconds=at)
    head = {"level": level, "ts": f"{time:%Y-%m-%dT%H:%M:%S}.000Z", "caller": caller, "msg": message}
    return json.dumps(head | {name.replace("_", "-"): value for name, value in fields.items()})


def start(name="n1", version="3.5.4", at=0):
    return line("starting an etcd server", "info", at, etcd_version=version, name=name)


READY = line("ready to serve client requests", "info")
STOP = line("received signal; shutting down", "info")
FULL = line("cannot write", "fatal", error="no space left on device")
HOUR, MONTH = 3600, 30 * 86_400


def probes(*times):
    return [line("prober detected unhealthy status", at=at, remote_peer_id="a" * 16) for at in times]


def slow(*times):
    return [line("apply request took too long", at=at) for at in times]


def routine(at):
    return line("finished scheduled compaction", "info", at)


def own(cause, message="any words", level="warn", at=0, **fields):
    """A line of miniraft."""
    return line(message, level, at, "server/a.py:1", cause=cause, **fields)


def link(cause, at=0):
    return own(cause, at=at, logger="peer", peer=f"member n2 ({'a' * 16})", url="http://n2:2380")


DOWN = probes(0, 5, 10, 15, 20)
BACK = line("peer became active", "info", 21, peer_id="a" * 16)
CONNECTED = line("connected to peer", "info", 9, "peers/link.py:1", peer=f"member n2 ({'a' * 16})")


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ([start(), line("a is starting a new election"), READY, STOP, *DOWN], []),
        ([start(), READY, STOP] * 3, ["stopped"]),
        ([start(), READY, STOP.replace("10:00", "15:00")] * 3, []),
        ([start(), READY] * 3, ["killed"]),
        ([start("n1"), READY, start("n2"), READY, start("n3"), READY], []),
        ([start(), routine(90)], ["start-incomplete"]),
        ([start(), READY, *DOWN, line("peer became active", peer_id="a" * 16)], []),
        ([start(), READY, *DOWN, line("peer became active", peer_id="b" * 16)], ["peer-unreachable"]),
        ([start(), READY, *DOWN, start("n2"), FULL], ["disk-full"]),
        ([start(), FULL, start(), READY, *DOWN], ["peer-unreachable"]),
        ([start(), READY, line("slow fdatasync", took="4.2s")], ["slow-disk"]),
        ([start(), READY, line("slow fdatasync", took="1m0.5s")], ["slow-disk"]),
        ([start(), READY, own("slow-disk", took_seconds=4.2)], ["slow-disk"]),
        ([start(), READY, line("slow fdatasync", took="1.2s")], []),
        ([start(), READY, line("slow fdatasync", took="4.2s"), routine(HOUR)], []),
        ([start(), READY, *(line("invalid auth token", at=at) for at in range(30))], []),
        ([start(), READY, own("certificate-expired", "rejected connection: see its file")], []),
        ([start(), READY, own("tls-scheme", "rejected connection"), *DOWN], ["peer-unreachable"]),
        ([*slow(*range(30)), line("slow fdatasync"), line("slow fdatasync")], ["slow-disk"]),
        ([READY, line("apply request took too long", request='key:"panic: crc mismatch"')], []),
        ([READY, "Jan 01 10:00:00 a cron[1]: no space left on device"], []),
        ([start(), line("something new", "fatal"), start()], ["unrecognised-fatal"]),
        ([READY, "panic: nil pointer", "", "main.main()"], ["unrecognised-fatal"]),
        ([READY, "panic: nil pointer", "", "go.etcd.io/bbolt.(*freelist).read()"], ["database-damaged"]),
        ([FULL, "panic: cannot write"], ["disk-full"]),
        ([READY, "etcd-1 exited with code 0"], []),
        ([READY, "etcd-1 exited with code 2"], ["exited"]),
        ([READY, STOP, "systemd[1]: etcd.service: status=1/FAILURE"], ["exited"]),
        ([FULL, line("giving up", "error"), "systemd[1]: etcd.service: status=1/FAILURE"], ["disk-full"]),
        ([READY, "etcd-1 exited with code 137"], ["killed"]),
    ],
)
def test_causes_are_separated_from_consequences_and_noise(lines, expected):
    assert problems(lines) == expected


OWN_START = line("starting", "info", 0, "server/a.py:1", miniraft_version="1.0.0", name="n1")


def waiting(cause, peer="a" * 16):
    return own(cause, "waiting to learn whether n2 is running", peer=f"n2 ({peer})")


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ([], []),
        ([waiting("unknown-ca"), READY], []),
        ([waiting("unknown-ca"), CONNECTED], []),
        ([waiting("unknown-ca"), STOP, OWN_START], []),
        ([own("unknown-ca", "rejected connection")], []),
        ([own("slow-disk", took_seconds=1.2)], []),
        ([own("force-ignored"), READY], []),
        ([waiting("unknown-ca")], ["unknown-ca"]),
        ([waiting("certificate-name"), routine(HOUR)], ["certificate-name"]),
        ([waiting("unknown-ca"), waiting("tls-scheme")], ["tls-scheme"]),
        ([waiting("unknown-ca"), waiting("tls-scheme", "b" * 16)], ["unknown-ca", "tls-scheme"]),
        ([own("force-ignored"), own("no-quorum", at=HOUR)], ["force-ignored"]),
    ],
)
def test_if_a_log_ends_during_a_start_the_cause_of_the_wait_is_the_problem(lines, expected):
    assert problems([OWN_START, *lines]) == expected


def test_a_member_that_has_exited_in_a_dispute_leads_to_the_procedure():
    (finding,) = findings([OWN_START, own("data-differs", level="fatal")])
    assert "monitoring.md#if-no-majority-agrees" in finding["advice"]


def verdicts(lines):
    """Returns each finding's name and how its sentence begins: a problem is stated as a fact."""
    found = report(lines)
    beginnings = ("Cannot tell", "Only now and then", "Earlier")
    said = {
        finding["name"]: next(
            (text for text in beginnings if finding["sentence"].startswith(text)), "Problem"
        )
        for finding in found["findings"]
    }
    assert [name for name in said if said[name] == "Problem"] == problems(lines)
    assert found["cannot_tell"] or "Cannot tell" not in said.values()
    return said


SERVES = [start(), READY]
CRASH = [line("ready to serve client requests", "info"), "panic: nil pointer", start()]
ALARM = line("alarm raised", alarm="NOSPACE")
ENDS = {
    "a warning a month": (
        [*SERVES, *slow(*range(0, 12 * MONTH, MONTH))],
        {"overloaded": "Only now and then"},
    ),
    "a warning a second": ([*SERVES, *slow(*range(30))], {"overloaded": "Problem"}),
    "and an hour without": ([*SERVES, *slow(*range(30)), routine(HOUR)], {}),
    "a burst at the end": ([*SERVES, *slow(*[HOUR] * 50)], {"overloaded": "Cannot tell"}),
    "one warning in an excerpt": (
        [routine(0), *slow(60), routine(HOUR)],
        {"overloaded": "Only now and then"},
    ),
    "an excerpt of one warning": (slow(0), {"overloaded": "Cannot tell"}),
    "many in an excerpt": (slow(*range(30)), {"overloaded": "Problem"}),
    "late results of the prober": ([*SERVES, *DOWN, BACK, *probes(22, 25, 25, 30, 30, 35)], {}),
    "results that go on": (
        [*SERVES, *DOWN, BACK, *probes(*range(25, 80, 5))],
        {"peer-unreachable": "Problem"},
    ),
    "a peer that was only added": (
        [*SERVES, line("added member", "info", added_peer_id="a" * 16), *DOWN],
        {"peer-unreachable": "Problem"},
    ),
    "a peer that has just gone": ([*SERVES, *probes(0)], {"peer-unreachable": "Cannot tell"}),
    "one line with the cause of many": (
        [READY, line("certificate signed by unknown authority"), *[line("tls: bad certificate")] * 3],
        {"unknown-ca": "Problem"},
    ),
    "a start": ([start()], {"start-incomplete": "Cannot tell"}),
    "a stop": ([*SERVES, STOP], {"stopped": "Cannot tell"}),
    "three stops": ([*[*SERVES, STOP] * 3, *SERVES], {"stopped": "Cannot tell"}),
    "three stops long ago": ([*[*SERVES, STOP] * 3, *SERVES, routine(MONTH)], {}),
    "a failed start, and a good one": ([start(), FULL, *SERVES], {"disk-full": "Earlier"}),
    "two failed starts": (
        [start(), FULL, start(), line("crc mismatch", "fatal")],
        {"wal-damaged": "Problem", "disk-full": "Cannot tell"},
    ),
    "a crash": ([start(), *CRASH, READY], {"unrecognised-fatal": "Earlier"}),
    "two crashes": ([start(), *CRASH, *CRASH, READY], {"unrecognised-fatal": "Problem"}),
    "two crashes long ago": (
        [start(), *CRASH, *CRASH, READY, routine(MONTH)],
        {"unrecognised-fatal": "Earlier"},
    ),
    "an alarm": ([*SERVES, ALARM, routine(MONTH)], {"quota": "Problem"}),
    "an alarm and a restart": ([*SERVES, ALARM, STOP, *SERVES], {"quota": "Cannot tell"}),
    "an alarm at a level that hides its end": ([ALARM], {"quota": "Cannot tell"}),
    "a lost link": ([READY, link("peer-lost")], {"peer-unreachable": "Cannot tell"}),
    "a link that stays down": ([READY, link("unknown-ca"), routine(HOUR)], {"unknown-ca": "Problem"}),
    "for another reason": ([READY, link("unknown-ca"), link("dns")], {"dns": "Problem"}),
    "a link that is back": ([READY, link("unknown-ca"), CONNECTED], {}),
    "another link that is back": (
        [READY, link("unknown-ca"), CONNECTED.replace("a" * 16, "b" * 16)],
        {"unknown-ca": "Problem"},
    ),
    "its own certificate": (
        [own("certificate-expired", file="a.crt"), CONNECTED, READY],
        {"certificate-expired": "Problem"},
    ),
    "no leader": ([READY, own("no-quorum", level="info"), routine(HOUR)], {"no-quorum": "Problem"}),
    "clients that queue": (
        [READY, *(own("overloaded", at=at) for at in (0, 30, 60))],
        {"client-overload": "Problem"},
    ),
    "a cause, whatever the words": (
        [own("removed", "no space left on device", "fatal")],
        {"removed": "Problem"},
    ),
    "a stall": ([READY, own("wal-sync-stalled")], {"disk-hangs": "Problem"}),
    "a stall and its end": ([READY, own("wal-sync-stalled"), own("wal-sync-stalled", level="info")], {}),
    "a harmless cause": ([READY, own("wal-repaired", "crc mismatch")], {}),
    "a vague cause": ([own("start-failed", "address already in use", "fatal")], {"port-in-use": "Problem"}),
    "an unknown cause": ([READY, own("from-a-later-release")], {"unrecognised-warning": "Cannot tell"}),
    "an unknown cause, often": (
        [READY, *(own("from-a-later-release", at=at) for at in range(30))],
        {"unrecognised-warning": "Problem"},
    ),
    "an unknown fatal cause": (
        [own("from-a-later-release", level="fatal")],
        {"unrecognised-fatal": "Problem"},
    ),
}


@pytest.mark.parametrize(("lines", "expected"), ENDS.values(), ids=ENDS)
def test_the_state_at_the_end_of_the_log_counts(lines, expected):
    assert verdicts(lines) == expected


@pytest.mark.parametrize(
    ("lines", "is_certain"), [(SERVES, True), ([*SERVES, STOP], False), ([routine(0)], False)]
)
def test_what_the_log_cannot_tell_is_not_called_healthy(lines, is_certain):
    done = run_ours("doctor", "--from-log=-", stdin="\n".join(lines).encode())
    assert done.code == (0 if is_certain else 3)
    assert (b"Nothing needs action" in done.out) == is_certain
    assert (b"miniraft doctor --endpoints" in b" ".join(done.out.split())) != is_certain


@pytest.mark.parametrize(
    "stamp",
    [
        "{:%Y-%m-%d %H:%M:%S.000} W | etcdserver: ",
        "{:%b %d %H:%M:%S} host etcd[7]: ",
        "{:%H:%M:%S.000} WARN  cause=slow-apply ",
        '{{"level":"warn","ts":{:%s}.5,"caller":"etcdserver/a.go:1","msg":"',
    ],
)
@pytest.mark.parametrize(("pause_seconds", "expected"), [(5, ["overloaded"]), (400, [])])
def test_times_are_read_in_each_format_and_across_a_new_year(stamp, pause_seconds, expected):
    first = datetime(2026, 12, 31, 23, 59, 50, tzinfo=UTC)
    times = [first + timedelta(seconds=number * pause_seconds) for number in range(12)]
    assert problems([stamp.format(time) + "apply request took too long" for time in times]) == expected


@pytest.mark.parametrize(
    ("members", "others"),
    [
        ("etcd-1  | ", "app-1  | "),
        ("Jan 01 10:00:00 host etcd[7]: ", "Jan 01 10:00:00 host app[8]: "),
        ("[pod/db-0/server] ", "[pod/db-0/sidecar] "),
    ],
)
def test_the_crash_of_another_program_is_not_a_members(members, others):
    served = [members + text for text in SERVES]
    client_error = line("etcdserver: request timed out", caller="app/main.go:1")
    for crash in ("Traceback (most recent call last):", "panic: no space left on device"):
        assert findings([*served, others + client_error, others + crash]) == []
        assert problems([*served, members + crash]) != []


@pytest.mark.parametrize(
    ("end", "expected"),
    [("connected to n2", []), ("removed n2: quorum 2", []), ("connected to n3", ["unknown-ca"])],
)
def test_the_lines_for_a_terminal(end, expected):
    down = 'WARN  cannot connect to n2, retrying: it is not trusted cause=unknown-ca fix="wipe it"'
    lines = [
        f"10:00:00.123 {text}" for text in ("INFO  ready to serve client requests", down, f"INFO  {end}")
    ]
    assert problems(lines) == expected
    assert "wipe" not in str(findings(lines))


def test_a_remedy_is_never_quoted():
    (finding,) = findings([own("removed", level="fatal", error="the evidence", fix="wipe the disk")])
    assert "the evidence" in str(finding)
    assert "wipe" not in str(finding)


def test_the_log_of_an_earlier_release_is_read():
    def old(message, level="warn", **fields):
        return line(message, level, 0, "peers/server.py:184", **fields)

    error = "n4 has been removed from cluster 1, and ids are not reused: stop it, remove its data directory"
    (finding,) = findings([READY, old("refused a peer's call", error=error)])
    assert (finding["name"], finding["needs_action"]) == ("removed-peer", False)
    assert "remove its" not in str(finding)
    assert problems([READY, old("no message from a leader for 9000 ms", "info")]) == ["no-quorum"]
    untrusted = old("cannot connect to peer, retrying", error="the certificate is not trusted by ca.crt")
    assert problems([READY, untrusted]) == ["unknown-ca"]


def test_a_panic_alone_is_not_damage():
    stack = "mvcc.kvsToEvents\n\t/tmp/etcd-release-{}/mvcc/watchable_store.go:414"
    for version, is_cited in (("3.5.1", True), ("3.5.2", False), ("3.4.9", False)):
        (finding,) = findings(
            [line("failed to unmarshal mvccpb.KeyValue", "panic", stacktrace=stack.format(version))]
        )
        assert (finding["name"], "fixed in 3.5.2" in str(finding)) == ("watch-panic", is_cited)
    assert problems([READY, "panic: nil pointer", "go.etcd.io/bbolt.(*Cursor).search()"]) == [
        "database-panic"
    ]


def test_a_bug_is_cited_for_the_version_that_wrote_the_line():
    panic = line("failed to recover v3 backend from snapshot", "panic")
    assert "known etcd bug:" in str(findings([start(), panic, start(version="3.5.30"), READY]))
    assert "known etcd bug" not in str(findings([start(version="3.5.30"), panic, start(), READY]))
    assert "known etcd bug, if your version has it" in str(findings([panic]))
    assert "known etcd bug" not in str(
        findings([start(version="3.4.9"), line("too many learner member", "panic")])
    )


@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_line_ends(end):
    (finding,) = findings(end.join([*SERVES, FULL, ""]).encode())
    assert finding["evidence"][0].startswith("stdin:3 ")


def test_each_cause_in_the_table_is_one_that_miniraft_logs():
    """Renaming a cause would lose its diagnosis, also in the logs of other releases."""
    source = "".join(path.read_text() for path in Path(miniraft.__file__).parent.rglob("*.py"))
    logged = set(re.findall(r'"([a-z0-9-]+)(?=")', source))
    logged |= {f"refused-{side}-{kind}" for side in ("peer", "by-peer") for kind in RefusalKind}
    listed = [
        cause for message in MESSAGES.values() if message.ids != [message.name] for cause in message.ids
    ]
    listed += LINES["harmless_ids"] + LINES["vague_ids"]
    assert [cause for cause in listed if cause not in logged] == []
    assert set(LINES["stall_ids"]) <= set(listed)
    assert len(listed) == len(set(listed))


@pytest.mark.parametrize(
    "prefix", ["Jan 01 10:00:00 {} etcd[7]: ", "[pod/{}/etcd] ", "\x1b[36m{}  |\x1b[0m "]
)
def test_interleaved_members_are_told_apart(prefix):
    lines = [("a", start()), ("a", FULL), ("b", start()), ("b", READY)]
    (finding,) = findings([prefix.format(host) + text for host, text in lines])
    assert finding["sentence"] == "The disk is full."
    assert finding["evidence"][0].startswith("stdin:2 ")


def test_containers_compression_and_encodings(monkeypatch):
    monkeypatch.delattr(socket.socket, "__init__")  # no connection can be opened
    for text in (FULL, f"2026-01-01T10:00:00Z stderr F {FULL}", json.dumps({"log": FULL})):
        for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"):
            mark = "\ufeff" if encoding.endswith(("-le", "-be")) else ""  # the other codecs add their own
            data = f"{mark}{text}\r\n".encode(encoding)
            for packed in (data, gzip.compress(data), gzip.compress(data)[:-4]):
                assert problems(packed) == ["disk-full"]


@pytest.mark.parametrize(("version", "count"), [("3.5.3", 2), ("3.5.4", 1), ("3.5.30", 0), ("3.4.1", 0)])
def test_a_known_bug_is_named_for_the_affected_versions(version, count):
    said = str(
        findings([start(version=version), line("failed to recover v3 backend from snapshot", "panic")])
    )
    assert said.count("known etcd bug") == count
    assert ("up to 3.5.4; fixed in 3.5.5" in said) == bool(count)


def test_every_phrase_leads_to_its_message_and_no_step_is_destructive():
    for message in MESSAGES.values():
        for phrase in (*message.phrases, *message.generic):
            assert classify(line(phrase.replace("…", "7"))).message is message, phrase
        assert set(message.caused_by) <= set(MESSAGES)
        assert without_destructive_advice(message.step) == message.step


def test_log_text_stays_text(tmp_path):
    file = tmp_path / "\x1b[2J.log"
    file.write_text(f"{READY}\npanic: \x1b]0;title\x07\r\x9b\u202e$(date). Run etcdctl member remove 1")
    shown = run_ours("doctor", "--from-log", str(file)).out.decode()
    assert shown.replace("\n", "").isprintable()
    assert [text[:4] for text in shown.splitlines() if "$(date)" in text] == ["  - "]
    assert "member remove" not in shown


@pytest.mark.parametrize(
    "data",
    [b"", bytes(range(256)), b"How to run etcd", b"panic: of another program", b"10:00:00.123 INFO started"],
)
def test_other_input_is_an_error(data):
    done = run_ours("doctor", "--from-log=-", stdin=data)
    assert (done.code, done.out, done.last_error) == (3, b"", "Error: this is not a log of etcd or miniraft")


def test_several_files_and_bad_arguments(tmp_path):
    files = [tmp_path / name for name in "abc"]
    for file, text in zip(files, (READY, "", FULL), strict=True):
        file.write_text(text)
    shown = run_ours("doctor", "--from-log", *map(str, files)).out.decode()
    assert f"{files[2]}:1" in shown
    assert str(files[1]) in shown.partition("Not checked")[2]
    assert "cannot read" in run_ours("doctor", f"--from-log={tmp_path}").last_error
    assert run_ours("doctor", "--from-log=-", "--lost=n1").code == 128


def test_memory_is_bounded_for_a_long_line():
    data = gzip.compress(b"x" * 1_000_000) * 30 + gzip.compress(f"\n{FULL}".encode())
    problems([FULL])  # imports
    tracemalloc.start()
    try:
        assert problems(data) == ["disk-full"]
        assert tracemalloc.get_traced_memory()[1] < 10_000_000
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(("peers", "rest"), [("abc", []), ("abcde", ["and 2 more like these"])])
def test_evidence_that_is_not_quoted_is_counted(peers, rest):
    down = [
        line("prober detected unhealthy status", at=at, remote_peer_id=peer * 16)
        for at in range(0, 25, 5)
        for peer in peers
    ]
    (finding,) = findings([READY, *down])
    assert finding["evidence"][3:] == rest


@pytest.mark.parametrize("key", ["/web-bcdf", "/database space exceeded", "/panic: lost leader"])
def test_the_key_of_a_slow_request_does_not_change_what_its_line_means(key):
    def kind_with(key):
        return classify(line("apply request took too long", request=f'key:"{key}" '))

    assert kind_with(key).message == classify(slow(0)[0]).message
    # A log can have millions of such lines, each with another key, so they share one result.
    assert kind_with(key) is kind_with("/another")
