"""Flags of earlier versions of etcd, 3.4 to 3.6, so that their command lines and files keep working."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.server.config.checks import ConfigError
from miniraft.server.config.values import BOOLEAN, TEXT, ValueType

if TYPE_CHECKING:
    from collections.abc import Mapping

    from miniraft.server.config.checks import Warnings

# Former names -> the current flag, or the feature gate that replaced it.
ALIASES = {
    f"experimental-{name}": name
    for name in (
        "backend-bbolt-freelist-type",
        "bootstrap-defrag-threshold-megabytes",
        "compact-hash-check-time",
        "compaction-batch-limit",
        "compaction-sleep-interval",
        "corrupt-check-time",
        "distributed-tracing-address",
        "distributed-tracing-instance-id",
        "distributed-tracing-sampling-rate",
        "distributed-tracing-service-name",
        "downgrade-check-time",
        "enable-distributed-tracing",
        "memory-mlock",
        "peer-skip-client-san-verification",
        "snapshot-catchup-entries",
        "warning-apply-duration",
        "warning-unary-request-duration",
        "watch-progress-notify-interval",
    )
} | {"experimental-snapshot-catch-up-entries": "snapshot-catchup-entries", "log-output": "log-outputs"}
GATE_ALIASES = {
    "experimental-initial-corrupt-check": "InitialCorruptCheck",
    "experimental-compact-hash-check-enabled": "CompactHashCheck",
    "experimental-enable-lease-checkpoint": "LeaseCheckpoint",
    "experimental-enable-lease-checkpoint-persist": "LeaseCheckpointPersist",
    "experimental-stop-grpc-service-on-defrag": "StopGRPCServiceOnDefrag",
    "experimental-txn-mode-write-with-shared-buffer": "TxnModeWriteWithSharedBuffer",
}

# Flags that etcd accepts with any value and ignores.
DEAD_FLAGS = frozenset({
    "cluster-active-size", "cluster-remove-delay", "cluster-sync-interval", "config", "force",
    "max-result-buffer", "max-retry-attempts", "peer-heartbeat-interval", "peer-election-timeout",
    "retry-interval", "snapshot", "v", "vv",
})  # fmt: skip


class Retired(NamedTuple):
    """A flag that etcd has removed. Its value is not checked."""

    reason: str  # why it has no effect
    default: str = ""
    kind: ValueType = TEXT  # on the command line


_NO_V2 = "there is no v2 API"
_NO_PROXY = "there is no proxy mode"
_NO_DISCOVERY = "there is no v2 discovery"
RETIRED = {
    "debug": Retired("write --log-level=debug", "false", BOOLEAN),
    "log-package-levels": Retired("write --log-level"),
    "enable-v2": Retired(_NO_V2, "false", BOOLEAN),
    "experimental-enable-v2v3": Retired(_NO_V2),
    "discovery": Retired(_NO_DISCOVERY),
    "discovery-proxy": Retired(_NO_DISCOVERY),
    "proxy": Retired(_NO_PROXY, "off"),
    "proxy-failure-wait": Retired(_NO_PROXY, "5000"),
    "proxy-refresh-interval": Retired(_NO_PROXY, "30000"),
    "proxy-dial-timeout": Retired(_NO_PROXY, "1000"),
    "proxy-write-timeout": Retired(_NO_PROXY, "5000"),
    "proxy-read-timeout": Retired(_NO_PROXY, "0"),
}

# Flags that etcd rejects too -> what to do instead.
REMOVED = {
    "listen-peer-url": "write --listen-peer-urls",
    "listen-client-url": "write --listen-client-urls",
    "advertise-client-url": "write --advertise-client-urls",
    "initial-advertise-peer-url": "write --initial-advertise-peer-urls",
    "ca-file": "write --trusted-ca-file",
    "peer-ca-file": "write --peer-trusted-ca-file",
}


def check_retired(values: Mapping[str, Any], warnings: Warnings, *, has_data: bool) -> None:
    """Warns of retired flags. Raises ConfigError where ignoring one would start an unintended cluster.

    `values` are the given flags that etcd has removed, by name. `has_data`: the member has run before.
    """
    for name, value in values.items():
        if str(value).lower() in (RETIRED[name].default, ""):
            continue
        if name == "proxy" and value in ("on", "readonly"):
            raise ConfigError(
                f"--proxy={value}: {_NO_PROXY}", "run 'miniraft gateway', or give clients several endpoints"
            )
        if name == "discovery" and not has_data:
            raise ConfigError(
                f"--discovery: {_NO_DISCOVERY}",
                "write --discovery-endpoints and --discovery-token, or --initial-cluster",
            )
        warnings.add("flag is accepted without effect", flag=f"--{name}", reason=RETIRED[name].reason)
