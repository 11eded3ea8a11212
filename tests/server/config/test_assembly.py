"""Each flag reaches the part of the member that enforces it, in that part's unit."""

from operator import attrgetter
from types import SimpleNamespace

import pytest

from miniraft.server.config import assembly
from miniraft.server.config.load import load
from miniraft.server.config.settings import ServerConfig

MIB = 1 << 20
# Flags, the setting, its default, and its value with the flags
SETTINGS = [
    ("--election-timeout=3000", "member.election_timeout_ms", 1000, 3000),
    ("--heartbeat-interval=50", "member.tick_ms", 100, 50),
    ("--pre-vote=false", "member.raft.pre_vote", True, False),
    ("--snapshot-count=7", "member.snapshot_count", 10_000, 7),
    ("--snapshot-catchup-entries=7", "member.catchup_entries", 5000, 7),
    ("--max-learners=7", "member.max_learners", 1, 7),
    ("--feature-gates=LeaseCheckpoint=false", "member.lease_checkpoints", True, False),
    ("--feature-gates=PriorityRequest=true", "member.prefers_revocations", False, True),
    ("--auto-compaction-retention=7s", "member.auto_compaction_period_ms", 0, 7000),
    (
        "--auto-compaction-mode=revision --auto-compaction-retention=7",
        "member.auto_compaction_revisions",
        0,
        7,
    ),
    ("--compaction-batch-limit=7", "member.compaction_batch_revisions", 1000, 7),
    ("--auth-token-ttl=7", "member.token_ttl_ms", 300_000, 7000),
    ("--auth-token-ttl=0", "member.token_ttl_ms", 300_000, 300_000),
    ("--max-request-bytes=7", "member.limits.max_request_bytes", 1.5 * MIB, 7),
    ("--max-response-bytes=7000000", "member.limits.max_response_bytes", 0, 7_000_000),
    ("--max-txn-ops=7", "member.limits.max_txn_operations", 128, 7),
    ("--quota-backend-bytes=7", "member.limits.effective_quota_bytes", 2 << 30, 7),
    ("--quota-uncompressed-bytes=7", "member.limits.effective_uncompressed_quota_bytes", 16 << 30, 7),
    ("--backend-batch-interval=7ms", "commits.interval_ms", 100, 7),
    ("--backend-batch-limit=7", "commits.operation_limit", 10_000, 7),
    ("--bcrypt-cost=7", "service.credentials.bcrypt_cost", 10, 7),
    ("--auth-token=", "service.credentials.issues_tokens", True, False),
    ("--strict-reconfig-check=false", "service.strict_reconfig_check", True, False),
    ("--allow-partitions", "service.allows_partitions", False, True),
    ("--max-request-memory-bytes=9000000", "admission.request_bytes", 512 * MIB, 9_000_000),
    ("--max-request-memory-bytes=1", "admission.request_bytes", 512 * MIB, 8 * MIB),
    ("--election-timeout=500", "admission.burst_seconds", 0.05, 0.025),
    ("--election-timeout=5000", "admission.burst_seconds", 0.05, 0.05),
    ("--election-timeout=500", "listener.handshake_turn_seconds", 0.04, 0.02),
    ("--watch-progress-notify-interval=7s", "api.watch_progress_interval_ms", 600_000, 7000),
    ("--watch-progress-notify-interval=7ms", "api.watch_progress_interval_ms", 600_000, 100),
    ("--max-concurrent-streams=7", "listener.http2.max_concurrent_streams", 2**32 - 1, 7),
    ("--grpc-keepalive-min-time=7s", "listener.http2.min_ping_gap_ms", 5000, 7000),
    ("--grpc-keepalive-interval=7s", "listener.http2.ping_interval_ms", 7_200_000, 7000),
    ("--grpc-keepalive-timeout=7s", "listener.http2.ping_timeout_ms", 20_000, 7000),
    ("--peer-skip-client-san-verification", "peer_tls.checks_source", True, False),
    ("--peer-auto-tls", "peer_tls.verifies_servers", True, False),
]


def parts(*flags):
    config = load(flags, {}).config
    return SimpleNamespace(
        member=assembly.member_config(config, 1, 2),
        commits=assembly.commit_policy(config),
        service=assembly.service_settings(config),
        admission=assembly.admission_limits(config),
        api=assembly.api_options(config),
        listener=assembly.listener_options(config, "--listen-client-urls"),
        peer_tls=assembly.peer_tls(config),
    )


@pytest.mark.parametrize(("flags", "setting", "default", "value"), SETTINGS)
def test_a_flag_changes_its_setting(flags, setting, default, value):
    read = attrgetter(setting)
    assert (read(parts()), read(parts(*flags.split()))) == (default, value)


def test_a_trusted_ca_alone_does_not_make_a_common_name_a_user():
    for is_on in (False, True):
        config = ServerConfig(trusted_ca_file="ca.pem", client_cert_auth=is_on)
        assert assembly.service_settings(config).credentials.accepts_certificates is is_on
