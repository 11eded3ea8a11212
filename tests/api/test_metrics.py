"""/metrics: etcd's names and types, and correct values."""

import gzip
import re
import time
import urllib.request
from functools import partial

import pytest
from prometheus_client.parser import text_string_to_metric_families

from miniraft.api.metrics.counters import Metrics, PeerStatistics
from miniraft.api.operations import OPERATIONS
from miniraft.errors import Code, Compacted, EmptyKey
from miniraft.pb.rpc_pb2 import AlarmRequest, WatchCreateRequest, WatchRequest
from miniraft.server.process import process_metrics
from miniraft.testing import Etcd
from tests.support.client_api import served
from tests.support.free_ports import free_port
from tests.support.memory_service import MEMBER_ID, MemoryService
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


# name: type, of everything the public dashboards and alerts use
DASHBOARD = {
    "etcd_server_has_leader": "gauge",
    "etcd_server_leader_changes_seen_total": "counter",
    "etcd_server_proposals_failed_total": "counter",
    "etcd_server_proposals_committed_total": "gauge",
    "etcd_server_proposals_applied_total": "gauge",
    "etcd_server_proposals_pending": "gauge",
    "etcd_server_quota_backend_bytes": "gauge",
    "etcd_mvcc_db_total_size_in_bytes": "gauge",
    "etcd_mvcc_db_total_size_in_use_in_bytes": "gauge",
    "etcd_disk_wal_fsync_duration_seconds": "histogram",
    "etcd_disk_backend_commit_duration_seconds": "histogram",
    "etcd_network_peer_round_trip_time_seconds": "histogram",
    "etcd_network_peer_sent_failures_total": "counter",
    "etcd_network_peer_sent_bytes_total": "counter",
    "etcd_network_peer_received_bytes_total": "counter",
    "etcd_network_client_grpc_sent_bytes_total": "counter",
    "etcd_network_client_grpc_received_bytes_total": "counter",
    "grpc_server_started_total": "counter",
    "grpc_server_handled_total": "counter",
    "process_resident_memory_bytes": "gauge",
    "process_cpu_seconds_total": "counter",
    "etcd_server_health_success": "counter",
    "etcd_server_is_leader": "gauge",
    "os_fd_used": "gauge",
}
PUT = 'grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"'


def served_with(metrics, service=None):
    metrics.process = partial(process_metrics, time.time())
    return served(service or MemoryService(), metrics=metrics)


@pytest.fixture
def api():
    with served_with(Metrics()) as api:
        yield api


def scrape(api):
    """Returns {family: type} and {sample with labels: value}."""
    text = api.get("/metrics").text
    types = dict(re.findall(r"^# TYPE (\S+) (\S+)$", text, re.MULTILINE))
    samples = dict(re.findall(r"^([a-z][^ ]*(?:\{.*\})?) (\S+)$", text, re.MULTILINE))
    return types, samples


def test_names_and_types_are_etcds(api):
    assert api.get("/metrics").headers["content-type"] == "text/plain; version=0.0.4; charset=utf-8"
    types, samples = scrape(api)
    assert {name: types.get(name) for name in DASHBOARD} == DASHBOARD
    assert samples["etcd_server_has_leader"] == "1"
    assert samples["etcd_server_quota_backend_bytes"] == "2147483648"
    assert samples["etcd_mvcc_db_total_size_in_bytes"] == "20480"
    assert samples['etcd_server_version{server_version="3.7.1"}'] == "1"
    assert samples[f'etcd_server_id{{server_id="{MEMBER_ID:x}"}}'] == "1"


def test_the_text_is_well_formed(api):
    families = list(text_string_to_metric_families(api.get("/metrics").text))
    names = [family.name for family in families]
    assert len(names) == len(set(names)), "every family once"
    assert all(family.documentation for family in families)


def test_labels_are_sorted_by_name_with_the_bound_of_a_bucket_last(api):
    api.post("/v3/kv/put", {"key": "YQ=="})
    _, samples = scrape(api)
    labels = 'success="true",type="Put",le="+Inf"'
    assert samples[f"etcd_server_request_duration_seconds_bucket{{{labels}}}"] == "1"


def test_an_unknown_alarm_type_is_shown_by_its_number(api):
    api.call("Maintenance/Alarm", AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=7, alarm=9))
    _, samples = scrape(api)
    assert samples['etcd_debugging_server_alarms{alarm_type="9",server_id="7"}'] == "1"


def test_compressed(api):
    answer = api.get("/metrics", **{"Accept-Encoding": "gzip"})
    assert answer.headers["content-encoding"] == "gzip"
    assert b"etcd_server_has_leader 1\n" in gzip.decompress(answer.body)


# Calls ----------------------------------------------------------------------------------------
def test_every_rpc_is_listed_before_its_first_call(api):
    _, samples = scrape(api)
    labels = 'grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"'
    assert samples[f"grpc_server_started_total{{{labels}}}"] == "0"
    assert samples[f'grpc_server_handled_total{{grpc_code="Unavailable",{labels}}}'] == "0"
    handled = [name for name in samples if name.startswith("grpc_server_handled_total")]
    assert len(handled) == len(OPERATIONS) * len(Code)


def test_calls_are_counted(api):
    api.post("/v3/kv/put", {"key": "YQ==", "value": "YQ=="})
    api.post("/v3/kv/put", {}, {"Grpc-Metadata-client-api-version": "3.6"})
    api.post("/v3/kv/put", b"garbage")  # not counted as a call, as in etcd
    _, samples = scrape(api)
    assert samples[f"grpc_server_started_total{{{PUT}}}"] == "2"
    assert samples[f'grpc_server_handled_total{{grpc_code="OK",{PUT}}}'] == "1"
    assert samples[f'grpc_server_handled_total{{grpc_code="InvalidArgument",{PUT}}}'] == "1"
    assert samples['etcd_server_client_requests_total{client_api_version="3.6",type="unary"}'] == "1"
    assert int(samples["etcd_network_client_grpc_received_bytes_total"]) == 6


def test_client_versions_are_bounded(api):
    for number in range(50):
        headers = {"Grpc-Metadata-client-api-version": f"3.{number}"}
        api.post("/v3/maintenance/status", {}, headers)
    counted = api.application.context.calls_by_version()
    assert len(counted) <= 33
    assert sum(unary for unary, _ in counted.values()) == 50
    assert counted["other"][0] > 0


def test_extensive_metrics_have_latencies():
    with served_with(Metrics(extensive=True)) as api:
        api.post("/v3/kv/put", {"key": "YQ=="})
        _, samples = scrape(api)
    assert samples[f"grpc_server_handling_seconds_count{{{PUT}}}"] == "1"


def test_health_is_counted(api):
    api.get("/health")
    api.get("/readyz/non_learner")
    _, samples = scrape(api)
    assert samples["etcd_server_health_success"] == "1"
    assert samples['etcd_server_healthcheck{name="non_learner",type="readyz"}'] == "1"
    assert samples['etcd_server_healthchecks_total{name="non_learner",status="success",type="readyz"}'] == "1"


# Member, storage and peers ------------------------------------------------------------------------
def test_member_storage_and_peer_metrics(api):
    member, metrics, peer = api.service.member.metrics, api.metrics, PeerStatistics(sent_bytes=5)
    peer.is_connected = True
    metrics.storage.log_sync_seconds.observe(0.003)
    member.leader_changes += 2
    member.applies.begin()
    member.applies.applied("Put", None)
    member.applies.applied("Put", EmptyKey())
    member.applies.applied("Compaction", Compacted())
    api.service.member.requests.lessor.counters.granted_ttl_seconds.observe(60)
    peer.round_trip_seconds.observe(0.001)
    metrics.peers = lambda: {0x2A: peer}
    _, samples = scrape(api)
    assert samples['etcd_disk_wal_fsync_duration_seconds_bucket{le="0.002"}'] == "0"
    assert samples['etcd_disk_wal_fsync_duration_seconds_bucket{le="0.004"}'] == "1"
    assert samples['etcd_disk_wal_fsync_duration_seconds_bucket{le="8.192"}'] == "1"
    assert samples['etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf"}'] == "1"
    assert samples["etcd_disk_wal_fsync_duration_seconds_sum"] == "0.003"
    assert samples["etcd_server_leader_changes_seen_total"] == "2"
    assert samples['etcd_network_peer_sent_bytes_total{To="2a"}'] == "5"
    assert samples['etcd_network_peer_round_trip_time_seconds_count{To="2a"}'] == "1"
    assert samples[f'etcd_network_active_peers{{Local="{MEMBER_ID:x}",Remote="2a"}}'] == "1"
    applied = "etcd_server_apply_duration_seconds_count"
    assert samples[f'{applied}{{op="Put",success="true",version="v3"}}'] == "1"
    assert samples[f'{applied}{{op="Put",success="false",version="v3"}}'] == "1"
    assert samples[f'{applied}{{op="Compaction",success="true",version="v3"}}'] == "1"
    # Bounds are formatted as in Go: they are part of the series' names.
    assert samples['etcd_debugging_lease_ttl_total_bucket{le="64"}'] == "1"
    assert samples['etcd_debugging_lease_ttl_total_bucket{le="1.048576e+06"}'] == "1"


def test_watches(api):
    watch = api.responses("Watch/Watch", WatchRequest(create_request=WatchCreateRequest(key=b"a")))
    assert next(watch).created
    api.put(b"a")
    assert next(watch).events
    _, samples = scrape(api)
    watch.cancel()
    assert samples["etcd_debugging_mvcc_watch_stream_total"] == "1"
    assert samples["etcd_debugging_mvcc_watcher_total"] == "1"
    assert samples["etcd_debugging_mvcc_slow_watcher_total"] == "0"
    assert samples["etcd_debugging_mvcc_pending_events_total"] == "0"
    assert samples["etcd_debugging_mvcc_events_total"] == "1"


def test_the_keyspace(api):
    for path, request in (
        ("kv/range", {"key": "YQ=="}),
        ("kv/range", {"key": "YQ==", "revision": 99}),  # refused
        ("maintenance/hashkv", {}),
    ):
        api.post(f"/v3/{path}", request)
    _, samples = scrape(api)
    assert samples["etcd_mvcc_range_total"] == "2"
    assert samples["etcd_mvcc_hash_rev_duration_seconds_count"] == "1"


def test_slow_reads_are_counted_and_reported():
    service, reported = MemoryService(), []
    service.member.metrics.applies.slow_seconds = 0.0
    service.member.metrics.applies.on_slow = lambda operation, seconds: reported.append(operation)
    with served(service) as api:
        api.post("/v3/kv/range", {"key": "YQ=="})
        api.post("/v3/kv/range", {})  # refused, after some time
        api.post("/v3/kv/txn", {"success": [{"request_range": {"key": "YQ=="}}]})
        api.post("/v3/kv/put", {"key": "YQ=="})  # counted where it is applied
    assert reported == ["read-only range", "read-only range", "read-only txn"]
    assert service.member.metrics.applies.slow_count == 3


def test_requests_and_ranges_are_timed_by_type_and_success(api):
    for path, request in (
        ("kv/put", {"key": "YQ=="}),
        ("kv/put", {}),
        ("kv/range", {"key": "YQ=="}),
        ("kv/range", {"key": "YQ==", "serializable": True}),
        ("kv/range", {"key": "YQ==", "revision": 99}),
        ("kv/range", {}),  # refused before it reads
        ("kv/txn", {"success": [{"request_range": {"key": "YQ=="}}]}),
        ("kv/txn", {"success": [{"request_put": {"key": "YQ=="}}]}),
        ("maintenance/status", {}),
    ):
        api.post(f"/v3/{path}", request)
    _, samples = scrape(api)
    pattern = re.compile(r'etcd_server_request_duration_seconds_count\{success="(\w+)",type="(\w+)"\}')
    assert {
        found.group(2, 1): count for name, count in samples.items() if (found := pattern.match(name))
    } == {
        ("Put", "true"): "1",
        ("Put", "false"): "1",
        ("Range", "true"): "2",
        ("Range", "false"): "2",
        ("ReadonlyTxn", "true"): "1",
        ("Txn", "true"): "1",
    }
    assert samples['etcd_server_range_duration_seconds_count{success="true"}'] == "2"
    assert samples['etcd_server_range_duration_seconds_count{success="false"}'] == "1"


def test_a_malformed_request_is_a_stream_failure_and_a_cancellation_is_none(api):
    watch = api.responses("Watch/Watch", WatchRequest(create_request={"key": b"a"}))
    assert next(watch).created
    watch.cancel()
    until(lambda: not api.waiting_count(), "the watch to end")
    for path in ("Watch/Watch", "Lease/LeaseKeepAlive"):
        assert (
            api.own_channel.stream_stream(f"/etcdserverpb.{path}")(iter([b"\xff"])).code().name == "INTERNAL"
        )
    name = "etcd_network_server_stream_failures_total"
    assert {series: count for series, count in scrape(api)[1].items() if series.startswith(name)} == {
        f'{name}{{API="watch",Type="receive"}}': "1",
        f'{name}{{API="lease-keepalive",Type="receive"}}': "1",
    }


def test_feature_gates_and_known_peers():
    with Etcd("--feature-gates=InitialCorruptCheck=false") as etcd:
        cluster = etcd.client.cluster
        (own,) = cluster.members()
        learner = cluster.add([f"http://127.0.0.1:{free_port()}"], learner=True)
        cluster.remove(learner.id)
        with urllib.request.urlopen(f"{etcd.url}/metrics", timeout=PATIENCE_SECONDS) as answer:
            lines = answer.read().decode().splitlines()
    assert 'etcd_server_feature_enabled{name="CompactHashCheck",stage="ALPHA"} 1' in lines
    assert 'etcd_server_feature_enabled{name="InitialCorruptCheck",stage="ALPHA"} 0' in lines
    assert 'etcd_server_feature_enabled{name="FastLeaseKeepAlive",stage="BETA"} 1' in lines
    assert f'etcd_network_known_peers{{Local="{own.id:x}",Remote="{own.id:x}"}} 1' in lines
    assert f'etcd_network_known_peers{{Local="{own.id:x}",Remote="{learner.id:x}"}} 0' in lines
