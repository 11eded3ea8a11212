"""Checks a configuration as a whole, in particular combinations of flags.

Errors use etcd's wording where it exists, and say what to write. If flags disagree, an error shows them all
instead, because any of them may be the wrong one. `certificates.py` checks the certificates.
"""

from __future__ import annotations

import errno
import ipaddress
import json
import os
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from miniraft.common.redaction import without_url_passwords
from miniraft.common.system import read_named_file
from miniraft.common.urls import Reach, Url, check_peer_urls, parse_url, reach_of
from miniraft.server.config.remedies import remedy
from miniraft.server.config.settings import FLAGS
from miniraft.server.config.tokens import read_token_options
from miniraft.server.config.values import is_socket
from miniraft.server.reporting.log import LEVELS, LogEvent

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from miniraft.server.config.settings import ServerConfig

MAX_ELECTION_TIMEOUT_MS = 50000
MAX_FILE_BYTES = 1 << 20
_STORED = (
    "name",
    "data-dir",
    "initial-cluster",
    "initial-cluster-token",
    "initial-advertise-peer-urls",
    "advertise-client-urls",
)
_POSITIVE = ("compact-hash-check-time", "compaction-batch-limit", "heartbeat-interval", "election-timeout")


class ConfigError(Exception):
    """The configuration is invalid: the process exits with code 1."""

    def __init__(self, message: str, fix: str = "") -> None:
        self.message = without_url_passwords(message)  # in etcd's wording where it exists
        self.fix = without_url_passwords(fix)  # what to write or do
        super().__init__(self.message)


class UsageError(ConfigError):
    """The command line is invalid: the process prints its usage and exits with code 2."""


class InvalidValue(UsageError):
    """A flag on the command line has an invalid value: the usage would not help."""


class Warnings(list[LogEvent]):
    """Warnings about a configuration, collected until the log has been configured."""

    def add(self, message: str, *, cause: str = "doubtful-setting", **fields: Any) -> None:
        """Adds a warning. `cause` is its stable id, and `fields` are further fields of its log line."""
        self.append(LogEvent("warn", message, {"cause": cause, **fields}))


def read_file(flag: str, path: str) -> bytes:
    """Reads the file at `path`, which `flag` refers to. Raises ConfigError."""
    try:
        content = read_named_file(path, MAX_FILE_BYTES + 1)
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        fix = "run as a user who can read it" if isinstance(error, PermissionError) else f"correct --{flag}"
        raise ConfigError(f"open {path}: {reason}", fix) from None
    if len(content) > MAX_FILE_BYTES:
        raise ConfigError(f"{path} is larger than {MAX_FILE_BYTES} bytes", f"correct --{flag}")
    return content


def check(
    config: ServerConfig, given: Collection[str], warnings: Warnings, *, is_from_file: bool = False
) -> None:
    """Checks the configuration. `given` has the names of the flags that were set explicitly.

    Raises ConfigError for the first error found.
    Doubtful settings are added to `warnings`. `is_from_file`: the settings come from --config-file.
    """
    _check_encoding(config)
    _check_writable(config)
    _check_name(config)
    _check_positive(config, _POSITIVE)
    _check_timing(config)
    _check_choices(config)
    _check_auth(config, warnings)
    _check_limits(config, warnings)
    _check_tls_limits(config)
    _check_self_signed(config)
    _check_compaction(config, warnings)
    _check_bindings(config)
    _check_overlaps(config)
    _check_advertised_given(config, given, warnings, is_from_file=is_from_file)
    _check_self_heal(config)
    if already_bootstrapped(config):
        return  # as in etcd, a member with data ignores --initial-cluster and the related flags
    _check_discovery(config)
    if config.discovery_srv or config.discovery_endpoints:
        _check_new_peer_urls(config, "initial-advertise-peer-urls", config.initial_advertise_peer_urls)
        return  # the members are not known yet
    members = check_own_entry(config)
    _check_reachable(config, members, warnings)
    _check_listeners(config, members, warnings)


def already_bootstrapped(config: ServerConfig) -> bool:
    """Whether the data directory already holds a member's data. Raises ConfigError if it cannot be read."""
    try:
        return any(Path(config.wal_directory).iterdir())
    except (FileNotFoundError, NotADirectoryError):
        return False
    except OSError as error:
        raise _directory_error(config, config.wal_directory, error.errno) from None


def _directory_error(config: ServerConfig, directory: str, number: int | None) -> ConfigError:
    fix = remedy(number, config.data_directory, config.wal_dir) or "correct --data-dir or --wal-dir"
    return ConfigError(f"open {directory}: {os.strerror(number or 0).lower()}", fix)


def _check_writable(config: ServerConfig) -> None:
    """Raises ConfigError if the directories of the log or the snapshots are not writable.

    Otherwise the member would start, and fail only at its next log file or snapshot.
    """
    for directory in (config.wal_directory, f"{config.data_directory}/member/snap"):
        if os.path.isdir(directory) and not os.access(directory, os.R_OK | os.W_OK | os.X_OK):  # noqa: PTH112 (never raises)
            is_read_only = os.statvfs(directory).f_flag & os.ST_RDONLY
            raise _directory_error(config, directory, errno.EROFS if is_read_only else errno.EACCES)


def _check_encoding(config: ServerConfig) -> None:
    """Raises ConfigError if a value that is stored, or sent to other members, is not valid UTF-8."""
    for name in _STORED:
        try:
            "".join(getattr(config, FLAGS[name].field)).encode()
        except UnicodeEncodeError:
            raise ConfigError(f"--{name} is not UTF-8 text", "write it in UTF-8, or in ASCII") from None


def is_ip(host: str) -> bool:
    """Whether a host is an IP address."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _check_name(config: ServerConfig) -> None:
    if not config.name or "," in config.name or "=" in config.name:
        raise ConfigError(
            f'--name {config.name!r} does not work in --initial-cluster, which is "name=url,name=url"',
            "write a name without commas and equals signs, as in --name=n1",
        )


def _check_positive(config: ServerConfig, names: Iterable[str]) -> None:
    for flag in map(FLAGS.__getitem__, names):
        value = getattr(config, flag.field)
        if value <= 0:
            unit = {"seconds": "s", "ms": "ms"}.get(flag.field.rpartition("_")[2], "")
            raise ConfigError(
                f"--{flag.name} must be >0 (set to {value:g}{unit})",
                f"omit --{flag.name} for the default, {flag.default}{unit}",
            )


def _check_timing(config: ServerConfig) -> None:
    heartbeat, election = config.heartbeat_interval_ms, config.election_timeout_ms
    if 5 * heartbeat > election:
        raise ConfigError(
            f"--election-timeout[{election}ms] should be at least as 5 times as "
            f"--heartbeat-interval[{heartbeat}ms]",
            f"write --election-timeout={10 * heartbeat}, ten heartbeats",
        )
    if election > MAX_ELECTION_TIMEOUT_MS:
        raise ConfigError(
            f"--election-timeout[{election}ms] is too long, and should be set less than "
            f"{MAX_ELECTION_TIMEOUT_MS}ms",
            "write --election-timeout=1000, or ten times the longest round-trip time between members",
        )


def _check_choices(config: ServerConfig) -> None:
    for name, choices, words in (
        ("log-level", LEVELS, "unrecognized level:"),
        ("log-format", ("json", "console", ""), "unknown log format"),
        ("logger", ("zap",), "unknown logger option"),
        ("auto-compaction-mode", ("periodic", "revision", ""), "unknown auto-compaction-mode"),
    ):
        value = getattr(config, FLAGS[name].field)
        if value not in choices:
            listed = " or ".join(filter(None, choices))
            raise ConfigError(f'{words} "{value}"', f"write --{name}={listed}")
    if len(config.log_outputs) > 1 and "default" in config.log_outputs:
        raise ConfigError(
            'multi logoutput for "default" is not supported yet',
            "name each output: --log-outputs=stderr,/var/log/miniraft.log",
        )
    try:
        if config.enable_log_rotation:
            json.loads(config.log_rotation_config_json)
    except (ValueError, RecursionError):
        raise ConfigError(
            "improperly formatted log rotation config",
            """write --log-rotation-config-json='{"maxsize": 100}'""",
        ) from None


def _check_auth(config: ServerConfig, warnings: Warnings) -> None:
    try:
        options = read_token_options(config.auth_token)
    except ValueError as error:
        raise ConfigError(
            str(error), "write --auth-token=simple, or jwt,priv-key=FILE,sign-method=RS256,ttl=10m"
        ) from None
    for doubt in options.doubts:
        warnings.add(doubt, flag="--auth-token")


def _check_limits(config: ServerConfig, warnings: Warnings) -> None:
    if config.corrupt_check_time_seconds < 0:
        raise ConfigError(
            "--corrupt-check-time is negative", "write --corrupt-check-time=12h, or 0 for no checks"
        )
    for name, what in (("max-txn-ops", "transaction"), ("max-request-bytes", "write")):
        if not getattr(config, FLAGS[name].field):
            warnings.add(f"--{name} is 0, so every {what} is refused", fix=f"omit --{name} for the default")


def _check_tls_limits(config: ServerConfig) -> None:
    """Checks TLS versions and cipher suites, and that only one rule for certificate names is set."""
    from miniraft.server.tls.context import check_limits  # slow to import, and a restore needs no TLS

    try:
        check_limits(config.tls_limits)
    except ValueError as error:
        raise ConfigError(
            str(error), "correct --tls-min-version, --tls-max-version and --cipher-suites"
        ) from None
    if config.peer_cert_allowed_cn and config.peer_cert_allowed_hostname:
        names, hosts = ",".join(config.peer_cert_allowed_cn), ",".join(config.peer_cert_allowed_hostname)
        raise ConfigError(
            f"AllowedCNs and AllowedHostnames are mutually exclusive (cns={names}, hostnames={hosts})",
            "write --peer-cert-allowed-cn or --peer-cert-allowed-hostname",
        )


def _check_self_signed(config: ServerConfig) -> None:
    makes_one = config.makes_client_certificate or config.makes_peer_certificate
    if makes_one and not config.self_signed_cert_validity_years:
        raise ConfigError(
            "selfSignedCertValidity is invalid,it should be greater than 0",
            "write --self-signed-cert-validity=1: the validity of a self-signed certificate in years",
        )


def _check_compaction(config: ServerConfig, warnings: Warnings) -> None:
    try:
        kept = config.auto_compaction_period_seconds or config.auto_compaction_revisions
    except ValueError as error:
        raise ConfigError(
            f"error parsing CompactionRetention: {error}",
            "write --auto-compaction-retention=1 (an hour) or 30m; in revision mode a number, 1000",
        ) from None
    if kept < 0:
        raise ConfigError(
            f"--auto-compaction-retention {config.auto_compaction_retention} is negative",
            "write --auto-compaction-retention=0 to keep all history",
        )
    if config.auto_compaction_revisions and config.auto_compaction_retention[-1].isalpha():
        warnings.add(
            f"in revision mode, --auto-compaction-retention={config.auto_compaction_retention} keeps "
            f"{config.auto_compaction_revisions} revisions",
            fix="write a number of revisions, or --auto-compaction-mode=periodic",
        )


def _listened(config: ServerConfig) -> Iterable[tuple[str, tuple[str, ...]]]:
    return (
        ("listen-peer-urls", config.listen_peer_urls),
        ("listen-client-urls", config.listen_client_urls),
        ("listen-client-http-urls", config.listen_client_http_urls),
        ("listen-metrics-urls", config.listen_metrics_urls),
    )


def can_bind(url: str) -> bool:
    """Whether a URL is allowed as a listen URL. A host name is not, because its addresses can change."""
    host = urlsplit(url).hostname or ""
    return is_socket(url) or host == "localhost" or is_ip(host)


def _check_bindings(config: ServerConfig) -> None:
    for flag, listed in _listened(config):
        for url in listed:
            if not can_bind(url):
                parts = urlsplit(url)
                raise ConfigError(
                    f"expected IP in URL for binding ({url})",
                    f"write the address, as in --{flag}={parts.scheme}://0.0.0.0:{parts.port}; "
                    "host names belong in the advertised URLs",
                )


def _check_overlaps(config: ServerConfig) -> None:
    """Rejects two listen URLs for one socket; the system would only say that the port is in use."""
    first: dict[tuple[str, int], tuple[str, Url]] = {}
    listened = [(flag, parse_url(url)) for flag, listed in _listened(config) for url in listed]
    for flag, url in listened:
        if config.socket_reuse_port or not url.port:
            continue
        for (host, port), (other_flag, other) in first.items():
            is_pair = flag == other_flag and host == url.host and other.is_secure != url.is_secure
            if port == url.port and not is_pair and _overlap(host, url.host):
                raise ConfigError(
                    f"--{other_flag}={other.text} and --{flag}={url.text} need the same port",
                    "omit one of them, or give it another port",
                )
        first.setdefault((url.host, url.port), (flag, url))


def _overlap(*hosts: str) -> bool:
    one, other = ("127.0.0.1" if host == "localhost" else host for host in hosts)
    is_same_family = (":" in one) == (":" in other)
    return one == other or "::" in hosts or ("0.0.0.0" in hosts and is_same_family)  # noqa: S104 (only compared)


def _check_advertised_given(
    config: ServerConfig, given: Collection[str], warnings: Warnings, *, is_from_file: bool
) -> None:
    if "listen-client-urls" not in given or "advertise-client-urls" in given:
        return
    example = _with_host(config.listen_client_urls[0], "ADDRESS-CLIENTS-REACH")
    if not is_from_file:
        raise ConfigError(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
            f"add --advertise-client-urls={example}",
        )
    if config.advertise_client_urls != config.listen_client_urls:
        warnings.add(
            "advertise-client-urls is not set, so the member list shows its default",
            advertise_client_urls=",".join(config.advertise_client_urls),
            fix=f"add advertise-client-urls: {example}",
        )


def _check_self_heal(config: ServerConfig) -> None:
    """Checks the flags that go with --self-heal and --statefulset.

    They define the desired members at every start, so they are checked even if the member has data.
    """
    if not (config.self_heal or config.statefulset):
        return
    if config.discovery_srv or config.discovery_endpoints:
        raise ConfigError(
            "--self-heal and --statefulset do not work with discovery",
            "omit --discovery-...; for --self-heal, list the members in --initial-cluster",
        )
    if not config.statefulset:
        _initial_members(config)
        return
    if config.initial_cluster:
        raise ConfigError("--statefulset says who the members are", "omit --initial-cluster")
    from miniraft.member.healing.decisions import ordinal_of  # slow to import

    if ordinal_of(config.name, config.statefulset) is None:
        raise ConfigError(
            f"--name={config.name} is no pod of --statefulset={config.statefulset}",
            f"write the pod's name, as in --name={config.statefulset}-0",
        )
    for url in config.initial_advertise_peer_urls:
        if config.name not in url:
            raise ConfigError(
                f"--initial-advertise-peer-urls={url} lacks the pod's name, so the other pods have no URL",
                f"write --initial-advertise-peer-urls={_with_host(url, f'{config.name}.HEADLESS-SERVICE')}",
            )


def _check_discovery(config: ServerConfig) -> None:
    ways = (bool(config.discovery_srv), bool(config.discovery_endpoints), bool(config.initial_cluster))
    if sum(ways) > 1:
        raise ConfigError(
            "multiple discovery or bootstrap flags are set. Choose one of "
            '"initial-cluster", "discovery-endpoints" or "discovery-srv"',
            "omit all but one",
        )
    if bool(config.discovery_token) != bool(config.discovery_endpoints):
        raise ConfigError(
            "both --discovery-token and --discovery-endpoints must be set",
            "write --discovery-endpoints=HOST:2379 and --discovery-token=TOKEN",
        )
    if config.discovery_endpoints and config.initial_cluster_state == "existing":
        raise ConfigError(
            "discovery URL should not be set when joining existing initial cluster",
            "write --initial-cluster as 'etcdctl member add' prints it, without --discovery-...",
        )
    if config.discovery_endpoints:
        timeouts = ("discovery-dial-timeout", "discovery-request-timeout", "discovery-keepalive-timeout")
        _check_positive(config, timeouts)
    if bool(config.discovery_cert) != bool(config.discovery_key):
        raise ConfigError(
            "--discovery-cert and --discovery-key must be set together", "set both, to files that match"
        )
    if config.discovery_srv_name and not any(ways):
        raise ConfigError(
            "--discovery-srv-name has no effect without --discovery-srv", "add --discovery-srv=DOMAIN"
        )


def _initial_members(config: ServerConfig) -> dict[str, tuple[str, ...]]:
    try:
        return config.initial_members
    except ValueError as error:
        raise ConfigError(
            f"error setting up initial cluster: {error}",
            "list each member with its peer URL, as in n1=https://10.0.0.1:2380,n2=https://10.0.0.2:2380",
        ) from None


def _check_new_peer_urls(config: ServerConfig, flag: str, urls: Iterable[str]) -> None:
    """Rejects malformed peer URLs before ids are derived from them, which corrected flags cannot change."""
    if config.initial_cluster_state == "existing":
        return  # the running cluster may have stored such URLs
    try:
        for url in urls:
            if not is_socket(url):  # a path may contain any character
                check_peer_urls([url])
    except ValueError as error:
        raise ConfigError(
            f"error setting up initial cluster: --{flag}: {error}",
            "correct that URL in every flag that has it, on all members",
        ) from None


def explain_disagreement(config: ServerConfig, *more_flags: str) -> str:
    """Returns the fix for flags that contradict each other about who this member is."""
    flags = (
        f"--name={config.name}",
        *more_flags,
        f"--initial-advertise-peer-urls={','.join(config.initial_advertise_peer_urls)}",
        f"--initial-cluster={config.initial_cluster}",
    )
    return (
        f"correct whichever of these is wrong: {' '.join(flags)}. Every member must pass the same list to "
        "--initial-cluster, and be in it with its own name and its own peer URL"
    )


def check_own_entry(config: ServerConfig) -> dict[str, tuple[str, ...]]:
    """Checks this member's entry in --initial-cluster, and returns the peer URLs of all members by name.

    Raises ConfigError if a URL is malformed, the entry is missing, or its URLs are not the advertised ones.
    """
    members = _initial_members(config)
    _check_new_peer_urls(config, "initial-advertise-peer-urls", config.initial_advertise_peer_urls)
    _check_new_peer_urls(config, "initial-cluster", (url for urls in members.values() for url in urls))
    if config.name not in members:
        raise ConfigError(
            f'couldn\'t find local name "{config.name}" in the initial cluster configuration',
            explain_disagreement(config),
        )
    written, advertised = set(members[config.name]), set(config.initial_advertise_peer_urls)
    if config.initial_cluster_state == "existing":
        return members  # as in etcd: the running cluster has the URLs already
    if written == advertised:
        return members  # without the import below, which would take a tenth of the time of a small restore
    from miniraft.server.network.names import describe_unresolved, wait_for_match

    match = wait_for_match(written, [advertised])
    if match.position is not None:
        return members
    if match.unresolved:
        raise ConfigError(
            f"failed to resolve --initial-advertise-peer-urls={','.join(sorted(advertised))} to match "
            f"--initial-cluster={config.name}={','.join(sorted(written))}: {describe_unresolved(match)}",
            f"add the name to DNS, or {explain_disagreement(config)}",
        )
    missing = sorted(written - advertised)
    listed = ",".join(sorted(advertised))
    if missing:
        raise ConfigError(
            f"--initial-cluster has {config.name}={missing[0]} but missing from "
            f"--initial-advertise-peer-urls={listed}",
            explain_disagreement(config),
        )
    surplus = min(advertised - written)
    raise ConfigError(
        f"--initial-advertise-peer-urls has {surplus} but missing from "
        f"--initial-cluster={config.name}={','.join(sorted(written))}",
        explain_disagreement(config),
    )


def _check_reachable(config: ServerConfig, members: dict[str, tuple[str, ...]], warnings: Warnings) -> None:
    """Checks that other machines can use the advertised URLs.

    `members` are the peer URLs of the initial members, by name. Raises ConfigError, or adds warnings.
    """
    several = len(members) > 1 or config.initial_cluster_state == "existing"
    one_machine = all(reach_of(url).stays_on_machine for listed in members.values() for url in listed)
    for url in config.initial_advertise_peer_urls:
        if several and (
            reach_of(url) is Reach.UNSPECIFIED or (reach_of(url).stays_on_machine and not one_machine)
        ):
            raise ConfigError(
                f"--initial-advertise-peer-urls={url} would make every other member connect to itself",
                f"write an address that the others can reach: --initial-advertise-peer-urls="
                f"{_with_host(url, 'THIS-MACHINE')}, and the same in every member's --initial-cluster. "
                "It must lead to --listen-peer-urls",
            )
    for url in config.advertise_client_urls:
        if reach_of(url) is Reach.UNSPECIFIED or (
            several and reach_of(url).stays_on_machine and not one_machine
        ):
            warnings.add(
                "clients on other machines cannot use the advertised client URL",
                advertise_client_urls=url,
                fix=f"write --advertise-client-urls={_with_host(url, 'ADDRESS-CLIENTS-REACH')}",
            )
    schemes = {urlsplit(url).scheme for url in config.listen_peer_urls}
    for url in config.initial_advertise_peer_urls:
        scheme = urlsplit(url).scheme
        if scheme in ("http", "https") and scheme not in schemes and schemes <= {"http", "https"}:
            warnings.add(
                "the advertised peer URL and the listener have different schemes: the other members cannot "
                "connect unless a proxy converts between them",
                initial_advertise_peer_urls=url,
                listen_peer_urls=",".join(config.listen_peer_urls),
            )


def _check_listeners(config: ServerConfig, members: dict[str, tuple[str, ...]], warnings: Warnings) -> None:
    """Rejects a new cluster in which all peer URLs of a member lead to a wrong listener of this one.

    That is certain only for identical URLs. NAT, a proxy or a published port may forward any other.
    """
    if len(members) == 1 or config.initial_cluster_state == "existing":
        return  # no peer dials these URLs, or the running cluster has its own list
    peer_flag = f"--listen-peer-urls={','.join(config.listen_peer_urls)}"
    client_flag = f"--listen-client-urls={','.join(config.listen_client_urls)}"
    for name, urls in members.items():
        entry = f"--initial-cluster has {name}={','.join(urls)}"
        if set(urls) <= set(config.listen_client_urls):
            raise ConfigError(
                f"{entry}, but that is a client URL of this member",
                explain_disagreement(config, client_flag, peer_flag),
            )
        if name != config.name and set(urls) <= set(config.listen_peer_urls):
            raise ConfigError(
                f"{entry}, but this member listens there, and is named {config.name}",
                explain_disagreement(config, peer_flag),
            )
    client_ports = _ports(config.listen_client_urls) - _ports(config.listen_peer_urls)
    if _ports(config.initial_advertise_peer_urls) & client_ports:
        warnings.add(
            "the advertised peer URL has this member's client port",
            fix="unless that URL is forwarded to the peer port, "
            + explain_disagreement(config, client_flag, peer_flag),
        )


def _ports(urls: Iterable[str]) -> set[int]:
    return {parse_url(url).port for url in urls if not is_socket(url)}


def _with_host(url: str, host: str) -> str:
    parts = urlsplit(url)
    return url if is_socket(url) else f"{parts.scheme}://{host}:{parts.port}"
