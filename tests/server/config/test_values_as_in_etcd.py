"""Empty, zero, negative and very large values mean what they mean in etcd, as do the flags it has removed."""

import pytest

from miniraft.server.config import effective
from miniraft.server.config.assembly import listener_options
from miniraft.server.config.load import load
from miniraft.server.config.settings import FLAGS, ServerConfig
from miniraft.testing import Etcd
from tests.support.member_processes import Processes, initial_cluster
from tests.support.real_etcd import real_binary

GCM = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
LONGEST = "2562047h"

# Command line, the fields that differ from the defaults, and whether there is a warning. etcd 3.5 takes all.
ACCEPTED = [
    ("--snapshot-count=0 --experimental-snapshot-catchup-entries=0 --max-concurrent-streams=0", {}, False),
    ("--log-level= --metrics= --auto-compaction-retention= --listen-metrics-urls=", {}, False),
    (
        "--listen-peer-urls= --initial-advertise-peer-urls= --listen-client-urls= --advertise-client-urls=",
        {},
        False,
    ),
    ("--enable-v2=false --proxy off --proxy-failure-wait=5000 --discovery= --discovery-proxy=", {}, False),
    ("--log-level=WARN", {"log_level": "warn"}, False),
    ("--log-outputs=file:///dev/null", {"log_outputs": ("/dev/null",)}, False),
    ("--backend-batch-interval=-1s", {"backend_batch_interval_seconds": -1.0}, False),
    ("--log-rotation-config-json={a", {"log_rotation_config_json": "{a"}, True),
    ("--discovery-fallback=proxy", {"discovery_fallback": "proxy"}, True),
    ("--enable-v2", {}, True),
    ("--bcrypt-cost=0", {}, True),
    ("--metrics=all", {}, True),
    ("--experimental-watch-progress-notify-interval=-1s", {}, True),
    ("--max-txn-ops=0", {"max_txn_ops": 0}, True),
    ("--max-request-bytes=4294967295", {"max_request_bytes": 250 << 20}, True),
    ("--auth-token=simple,ttl=1m", {"auth_token": "simple,ttl=1m"}, True),
    (f"--cipher-suites=TLS_RSA_WITH_3DES_EDE_CBC_SHA,{GCM}", {"cipher_suites": (GCM,)}, True),
    ("--auto-compaction-mode= --auto-compaction-retention=1", {"auto_compaction_mode": ""}, True),
]
OF_OTHER_VERSIONS = [
    ("--v2-deprecation=write-only-skip-check", {"v2_deprecation": "write-only-skip-check"}, True),
    ("--warning-unary-request-duration=0 --discovery-dial-timeout=0", {}, False),
    ("--log-output=stdout", {"log_outputs": ("stdout",)}, False),
    ("--logger=capnslog --debug --log-package-levels=etcdmain=DEBUG", {}, True),
    ("--name=a --initial-cluster=default=http://localhost:2380", {"name": "a"}, False),
]


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def config(line):
    return load(line.split(), {}).config


@pytest.mark.parametrize(("line", "fields", "warns"), [*ACCEPTED, *OF_OTHER_VERSIONS])
def test_the_meaning_of_a_value(line, fields, warns):
    loaded = load(line.split(), {})
    assert loaded.config == ServerConfig(**fields)
    assert bool(loaded.warnings) is warns


@pytest.mark.real_time
@pytest.mark.parametrize("program", ["miniraft", "etcd"])
def test_a_member_starts_with_all_these_values(tmp_path, program):
    """An empty URL flag leaves the earlier value in place, so the member keeps its own ports."""
    with Processes(tmp_path) as processes:
        member = processes.new("n1")
        if program == "etcd":
            member.launcher, member.program = (str(real_binary("etcd")),), ()
        member.start(initial_cluster(member), "new", *" ".join(line for line, _, _ in ACCEPTED).split())
        assert member.keys() == {}


EXTREMES = {
    "largest": {"uint": 2**64 - 1, "int": 2**63 - 1, "duration": LONGEST},
    "zero": {"uint": 0, "int": 0, "duration": 0},
    "negative": {"int": -(2**63), "duration": f"-{LONGEST}"},
}
# Flags that have a range, which other tests check; and 0 bytes, with which nothing can be written.
BOUNDED = {
    "largest": {"heartbeat-interval", "election-timeout", "max-concurrent-streams"},
    "zero": {"heartbeat-interval", "election-timeout", "compact-hash-check-time", "max-request-bytes"},
    "negative": {"compact-hash-check-time", "compaction-batch-limit", "corrupt-check-time"},
}


@pytest.mark.real_time
@pytest.mark.parametrize("extreme", EXTREMES)
def test_a_member_serves_with_every_number_at_an_extreme(extreme, caplog):
    values = EXTREMES[extreme]
    flags = [
        f"--{flag.name}={values[flag.kind.name]}"
        for flag in FLAGS.values()
        if flag.kind.name in values and flag.name not in BOUNDED[extreme]
    ]
    with Etcd(*flags, "--feature-gates=CompactHashCheck=true") as etcd:
        client = etcd.client
        client.put("a", "1")
        client.compact(client.put("a", "2").revision, physical=True)
        assert client.get("a").value == b"2"
    assert [record for record in caplog.records if record.exc_info] == []


def test_retention_in_the_spellings_of_go():
    assert config("--auto-compaction-retention=+2").auto_compaction_period_seconds == 7200
    loaded = load(["--auto-compaction-mode=revision", "--auto-compaction-retention=1h"], {})
    assert loaded.config.auto_compaction_revisions == 3600 * 10**9
    assert "--auto-compaction-mode=periodic" in str(loaded.warnings[0])


@pytest.mark.parametrize(
    ("line", "interval_ms"),
    [
        ("--grpc-keepalive-timeout=0", 0),
        ("--grpc-keepalive-interval=0", 0),
        ("--grpc-keepalive-interval=1ns", 1000),
    ],
)
def test_the_time_between_pings(line, interval_ms):
    assert listener_options(config(line), "").http2.ping_interval_ms == interval_ms


def test_doubtful_jwt_options_cause_warnings(tmp_path):
    (tmp_path / "secret").write_text("short")
    loaded = load(["--auth-token=jwt,sign-method=HS256,priv-key=secret,ttl=0,colour=red"], {})
    for words, warning in zip(("colour", "expired", "guessed"), loaded.warnings, strict=True):
        assert words in warning.message


def test_v2_discovery_is_ignored_by_a_member_with_data(tmp_path):
    (tmp_path / "wal").mkdir()
    (tmp_path / "wal" / "0.wal").touch()
    (warning,) = load(["--wal-dir=wal"], {"ETCD_DISCOVERY": "http://127.0.0.1:1/token"}).warnings
    assert warning.fields["flag"] == "--discovery"


def test_a_joining_member_finds_its_peer_url_in_the_initial_cluster():
    members = "a=http://127.0.0.1:1,b=http://127.0.0.1:2"
    line = f"--name=b --initial-cluster={members} --initial-cluster-state=existing"
    assert config(line).initial_advertise_peer_urls == ("http://127.0.0.1:2",)


def test_a_listener_on_every_address_advertises_that_of_the_default_route(tmp_path, monkeypatch):
    routes = tmp_path / "route"
    monkeypatch.setattr(effective, "_ROUTES", routes)
    line = "--listen-peer-urls=http://0.0.0.0:7"
    assert config(line).initial_advertise_peer_urls == ("http://localhost:2380",)
    routes.write_text(
        "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n"
        "other 0000000A 00000000 0001 0 0 0 000000FF 0 0 0\n"
        "lo 00000000 0100007F 0003 0 0 0 00000000 0 0 0\n"
    )
    assert config(line).initial_advertise_peer_urls == ("http://127.0.0.1:7",)
    local = config(f"{line} --name=a --initial-cluster=a=http://localhost:2380")
    assert local.initial_advertise_peer_urls == ("http://localhost:2380",)
    given = config(f"{line} --initial-advertise-peer-urls=http://localhost:2380")
    assert given.initial_advertise_peer_urls == ("http://localhost:2380",)
    (tmp_path / "etcd.yaml").write_text("listen-client-urls: http://0.0.0.0:8")
    assert config("--config-file=etcd.yaml").advertise_client_urls == ("http://127.0.0.1:8",)
