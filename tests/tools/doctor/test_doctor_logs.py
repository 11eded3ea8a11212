"""`doctor --from-log` on logs that real members write during the test, and on made-up lines."""

import gzip
import json
import shutil
import socket
import tracemalloc

import pytest

from miniraft.common.loss import without_destructive_advice
from miniraft.tools.doctor.logs.lines import classify
from miniraft.tools.doctor.logs.table import MESSAGES
from tests.support.doctor import Patient, issue_again, make_certificates
from tests.support.etcdctl import run_ours
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import PROGRAMS
from tests.support.waiting import until
from tests.tools.rescue.damage import overwrite


def line(message, level="warn", time="10:00", **fields):
    head = {"level": level, "ts": f"2026-01-01T{time}:00.000Z", "caller": "etcdserver/a.go:1", "msg": message}
    return json.dumps(head | {name.replace("_", "-"): value for name, value in fields.items()})


def start(name="n1", version="3.5.4"):
    return line("starting an etcd server", "info", etcd_version=version, name=name)


READY = line("ready to serve client requests", "info")
STOP = line("received signal; shutting down", "info")
FULL = line("cannot write", "fatal", error="no space left on device")
DOWN = [line("prober detected unhealthy status", remote_peer_id="a" * 16)] * 5


def findings(data):
    data = data if isinstance(data, bytes) else "\n".join(data).encode()
    done = run_ours("doctor", "--from-log", "-", "-w=json", stdin=data)
    assert done.out, done.error_text
    found = json.loads(done.out)["findings"]
    assert done.code == any(finding["needs_action"] for finding in found)
    return found


def problems(data):
    return [finding["name"] for finding in findings(data) if finding["needs_action"]]


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ([start(), line("a is starting a new election"), READY, STOP, *DOWN], []),
        ([start(), READY, STOP] * 3, ["stopped"]),
        ([start(), READY, STOP.replace("10:00", "15:00")] * 3, []),
        ([start(), READY] * 3, ["killed"]),
        ([start("n1"), READY, start("n2"), READY, start("n3"), READY], []),
        ([start()], ["start-incomplete"]),
        ([start(), READY, *DOWN, line("peer became active", peer_id="a" * 16)], []),
        ([start(), READY, *DOWN, line("peer became active", peer_id="b" * 16)], ["peer-unreachable"]),
        ([start(), READY, *DOWN, start("n2"), FULL], ["disk-full"]),
        ([start(), FULL, start(), READY, *DOWN], ["peer-unreachable", "disk-full"]),
        ([line("apply request took too long"), line("slow fdatasync")], ["slow-disk"]),
        ([READY, line("apply request took too long", request='key:"panic: crc mismatch"')], []),
        ([READY, "Jan 01 10:00:00 a cron[1]: no space left on device"], []),
        ([start(), line("something new", "fatal"), start(), READY], ["unrecognised-fatal"]),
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
            data = f"{text}\r\n".encode(encoding)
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


# Real logs ----------------------------------------------------------------------------------
def failed_start(member, *flags):
    """Returns the problems in the log of one start."""
    member.log_file.unlink()
    usual = member.flags
    member.flags = [*usual, *flags]
    member.start()
    member.flags = usual
    member.process.wait(PATIENCE_SECONDS)
    print(member.log_file.read_text()[-1500:])
    return problems(member.log_file.read_bytes())


@pytest.mark.slow
@pytest.mark.parametrize("kind", PROGRAMS)
def test_a_real_member_that_does_not_start(kind, tmp_path):
    with Patient(tmp_path, PROGRAMS[kind](), 1, "--logger=zap") as patient:
        (member,) = patient.members
        for key in ("first key", "second key", "third key"):
            patient.client.put(key, "x")
        member.process.terminate()
        member.process.wait(PATIENCE_SECONDS)
        assert problems(member.log_file.read_bytes()) == []
        assert failed_start(member, "--no-such-flag") == ["unknown-flag"]
        assert failed_start(member, "--election-timeout=1") == ["invalid-setting"]
        assert failed_start(member, "--name=b", f"--data-dir={tmp_path}/b") == ["initial-cluster"]
        with socket.create_server(("127.0.0.1", member.spare_port)):
            flag = f"--listen-peer-urls=http://127.0.0.1:{member.spare_port}"
            assert failed_start(member, flag) == ["port-in-use"]
        (segment,) = member.data.glob("member/wal/*.wal")
        with segment.open("rb") as file:
            overwrite(segment, file.read(1 << 20).index(b"first key"), b"noise")
        assert failed_start(member) == ["wal-damaged"]
        if kind != "miniraft":  # which waits for another member's copy
            overwrite(member.data / "member/snap/db", 0, bytes(8192))
            assert failed_start(member) == ["database-damaged"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", PROGRAMS)
def test_a_real_cluster_with_a_lost_volume_and_an_expired_certificate(kind, tmp_path):
    folder = tmp_path / "certificates"
    make_certificates(f"--out={folder}", "--member=n1", "--member=n2", "--member=n3")
    with Patient(tmp_path, PROGRAMS[kind](), 3, certificates=folder) as patient:
        leader, expired, wiped = patient.by_role()
        assert problems(b"".join(member.log_file.read_bytes() for member in patient.members)) == []
        wiped.kill()
        shutil.rmtree(wiped.data)
        assert failed_start(wiped) == ["already-bootstrapped"]
        expired.kill()
        issue_again(folder, f"{expired.name}-peer", "peer-ca", days_left=-1)
        expired.start()
        until(lambda: "has expired" in leader.log_file.read_text(), "a failed handshake")
        assert problems(leader.log_file.read_bytes()) == ["certificate-expired"]
