"""The Kubernetes benchmark sends what it claims to send, and notices wrong results."""

import subprocess
import sys
from collections import Counter
from contextlib import closing
from dataclasses import fields, replace
from xml.etree import ElementTree as ET
from zlib import crc32

import pytest

from benchmarks.clusters import REPOSITORY, make_certificate
from benchmarks.environment import systems
from benchmarks.kubernetes import shapes
from benchmarks.kubernetes.__main__ import main
from benchmarks.kubernetes.flows import CallFailed, Flows
from benchmarks.kubernetes.ledger import ABSENT, Ledger
from benchmarks.kubernetes.report import Faults, Report, Run
from benchmarks.kubernetes.run import CHECKS, FLAGS, WRITES, Subject, memory_bytes
from benchmarks.kubernetes.schedule import WARM_UP, Action, Schedule, Size, Step
from benchmarks.kubernetes.shapes import BUSY, EVENTS, LEASES, NODES, PODS
from miniraft.pb.rpc_pb2 import RangeResponse, TxnResponse, WatchResponse

KEY = shapes.pod_key(0)


def test_a_run_has_the_rates_of_the_largest_cluster():
    size = Size(interval_seconds=60)
    schedule = Schedule(size)
    schedule.take(WARM_UP * 60)
    steps = schedule.take(60)
    counts = Counter((step.action, step.resource) for step in steps)
    per_second = {
        (Action.UPDATE, LEASES): 500,
        (Action.UPDATE, NODES): 5000 / 300,
        (Action.CREATE, PODS): 20,
        (Action.UPDATE, PODS): 100,
        (Action.DELETE, PODS): 20,
        (Action.GET, PODS): 60,
        (Action.CREATE, EVENTS): 100,
    }
    assert {kind: counts[kind] / 60 for kind in per_second} == pytest.approx(per_second, rel=0.005)
    assert len({step.key for step in steps if step.resource == LEASES and step.action in WRITES}) == 5000
    once = [
        (step.action, step.at_seconds) for step in steps if step.action in (Action.COMPACT, Action.LIST_PODS)
    ]
    assert once == [(Action.COMPACT, pytest.approx(15)), (Action.LIST_PODS, pytest.approx(36))]
    assert (size.pod_pages, Size().pod_pages) == (3, 15)
    assert len({shapes.pod_key(pod) for pod in range(2 * size.pods)}) == 2 * size.pods


def event(revision, value, previous_revision, previous_value):
    previous = {"key": KEY, "mod_revision": previous_revision, "value": previous_value}
    return {"kv": {"key": KEY, "mod_revision": revision, "value": value}, "prev_kv": previous}


FIRST, SECOND = event(11, b"a", 0, b""), event(12, b"b", 11, b"a")


def two_writes(responses, revision=12):
    """Returns the delays and the wrong results if the last of three watchers gets these responses."""
    ledger = Ledger()
    ledger.start(10)
    ledger.wrote(PODS, ((12, crc32(b"b")), KEY, (11, crc32(b"a"))), planned=2.0)
    ledger.wrote(PODS, ((11, crc32(b"a")), KEY, ABSENT), planned=1.0)
    for server, some in enumerate([[{"events": [FIRST, SECOND]}]] * 2 + [responses]):
        for response in some:
            ledger.received(ledger.watchers[server, PODS], WatchResponse(**response), now=5.0)
    return ledger.settle(revision), ledger.wrong


def test_the_delay_of_an_event_counts_from_the_planned_time_of_its_write():
    assert two_writes([{"events": [FIRST]}, {"events": [SECOND]}]) == ([4.0, 3.0] * 3, [])


@pytest.mark.parametrize(
    "responses",
    [
        pytest.param([{"events": [SECOND]}], id="lost"),
        pytest.param([{"events": [FIRST, FIRST, SECOND]}], id="repeated"),
        pytest.param([{"events": [SECOND, FIRST]}], id="reordered"),
        pytest.param([{"events": [FIRST, event(12, b"c", 11, b"a")]}], id="value"),
        pytest.param([{"events": [FIRST, event(12, b"b", 0, b"")]}], id="no prev_kv"),
        pytest.param([{"header": {"revision": 11}}, {"events": [FIRST, SECOND]}], id="early progress"),
    ],
)
def test_wrong_events_are_noticed(responses):
    _, wrong = two_writes(responses)
    assert wrong
    assert all("/registry/pods/ on member 2" in what for what in wrong)


@pytest.mark.parametrize("revision", [11, 13])
def test_a_revision_that_differs_from_the_number_of_writes_is_noticed(revision):
    _, wrong = two_writes([{"events": [FIRST, SECOND]}], revision)
    assert wrong == [f"the revision is {revision}, but the writes lead to 12"]


def answered(action, response, *, after_failure=False):
    """Returns the ledger after a step on a pod that was last written at revision 10."""
    ledger = Ledger()
    ledger.start(10)
    ledger.objects[KEY] = (10, crc32(b"a"))
    flows, step = Flows(Size(), ledger), Step(0.0, 0, action, PODS, KEY, 8)
    if after_failure:
        next(failing := flows.start(step, 0.0))
        with pytest.raises(CallFailed):
            failing.throw(CallFailed())
    next(flow := flows.start(step, 0.0))
    with pytest.raises(StopIteration):
        flow.send(response.SerializeToString())
    return ledger


CONFLICT = TxnResponse(responses=[{"response_range": {"kvs": [event(11, b"b", 0, b"")["kv"]]}}])


@pytest.mark.parametrize(
    ("action", "response", "what"),
    [
        (Action.UPDATE, CONFLICT, "a comparison with its last revision failed"),
        (Action.UPDATE, TxnResponse(succeeded=True, header={"revision": 10}), "revision of an earlier one"),
        (Action.GET, RangeResponse(header={"revision": 10}), "did not return the last write"),
        (Action.COUNT, RangeResponse(header={"revision": 9}), "missed an acknowledged write"),
        (Action.LIST_PODS, RangeResponse(header={"revision": 10}, count=1), "do not add up"),
    ],
)
def test_wrong_responses_are_noticed(action, response, what):
    (wrong,) = answered(action, response).wrong
    assert what in wrong


def test_a_write_that_failed_may_have_been_applied():
    ledger = answered(Action.UPDATE, CONFLICT, after_failure=True)
    ledger.settle(11)
    assert (ledger.wrong, ledger.objects[KEY]) == ([], (11, crc32(b"b")))


def test_memory_with_and_without_mapped_files():
    assert memory_bytes("VmHWM:\t 9 kB\nVmRSS:\t 3 kB\nRssAnon:\t 1 kB\nRssFile:\t 2 kB\n") == (3072, 1024)


@pytest.mark.slow
def test_a_small_cluster_on_real_members(tmp_path):
    size, report = Size(0.004, interval_seconds=60), Report()
    make = systems(None, make_certificate(tmp_path), flags=FLAGS)["miniraft"]
    with make() as cluster, closing(Subject(cluster, size, report)) as subject:
        faults, steps = report.faults["miniraft"], Schedule(size).take(3 * 60)
        assert {step.action for step in steps} == set(Action) - {Action.VERIFY}
        run = subject.run(steps, is_paced=False)
        writes = [step for step in steps if step.action in WRITES and step.resource in BUSY]
        assert run.events == 3 * (len(writes) + 2)  # two compactions
        assert run.requests > len(steps)
        with pytest.raises(OSError, match="400"):  # the revision has been compacted
            cluster.post(0, "/v3/kv/range", {"key": "AA==", "revision": "1"})

        subject.restart()
        overdue = Step(-50.0, 0, Action.UPDATE, LEASES, shapes.lease_key(0), shapes.LEASE_BYTES)
        run = subject.run([overdue], is_paced=True)
        assert min(run.write_p99_ms, run.watch_p99_ms) >= 50_000
        subject.run(CHECKS, is_paced=False)
        assert (faults.errors, faults.wrong) == ({}, [])

        cluster.put(0, shapes.pod_key(size.pods - 1), b"not from the API servers", timeout_seconds=60)
        subject.run(CHECKS, is_paced=False)
        assert f"{shapes.pod_key(size.pods - 1).decode()}: a list differs from the last write" in faults.wrong


@pytest.mark.slow
def test_the_command(tmp_path):
    options = ["--no-etcd", "--scale=0.002", "--seconds=2", "--rounds=1", f"--json={tmp_path / 'out'}"]
    command = [sys.executable, "-m", "benchmarks.kubernetes", *options]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert "10 nodes, 300 pods" in done.stdout
    assert "A compaction every 2 s instead of Kubernetes's 300 s" in done.stdout
    report = Report.from_json((tmp_path / "out").read_text())
    assert [list(runs) for runs in report.paced + report.fastest] == [["miniraft"]] * 2
    assert report.paced[0]["miniraft"].events > 0


def test_ratios_above_one_are_better_in_the_table_and_the_plot(tmp_path, capsys):
    etcd = Run(
        **{field.name: 8 for field in fields(Run)} | {"slowest_writes_ms": [5, 0, 2000], "other_load": 0}
    )
    runs = {"etcd": etcd, "miniraft": replace(etcd, write_p99_ms=32, seconds=4)}
    faults = {"miniraft": Faults(2, {"update: gRPC status 14": 7}), "etcd": Faults()}
    (tmp_path / "in").write_text(Report("about", "load", [runs], [runs], faults).to_json())
    assert main([f"--from={tmp_path / 'in'}", f"--plot={tmp_path / 'plot'}"]) == 0
    table = capsys.readouterr().out
    for row in (
        "writes, p99 ms | 32 / 8 | 0.25",
        "requests/s | 2 / 1 | 2.00",
        "elections | 2 / 0",
        "errors | 7 / 0",
    ):
        assert row in table
    texts = [element.text for element in ET.parse(tmp_path / "plot").iter()]
    for row in (
        ["writes, p99 ms", "32 / 8", None, None, "0.25"],
        ["requests/s", "2 / 1", None, None, "2.00"],
    ):
        assert texts[texts.index(row[0]) :][:5] == row


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("--scale=0", "--scale must be from 0.001 to 1"),
        ("--seconds=0", "must be at least 1"),
        ("--json=/nonexistent/out", "name a file in a directory that exists"),
        (f"--from={__file__}", "not a file written by this command's --json"),
    ],
)
def test_bad_options_are_explained(option, message, capsys):
    with pytest.raises(SystemExit) as ended:
        main([option])
    assert message in f"{ended.value}{capsys.readouterr().err}"
