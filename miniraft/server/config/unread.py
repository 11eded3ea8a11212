"""Refuses a start that would ignore a setting on which the data, or the access to it, depends.

Like etcd, a member does not read everything that an operator may have written: flags and variables beside a
configuration file, misspelt or misplaced keys, the earlier of two equal keys, and a second YAML document.
Mostly that is harmless, and a warning is enough. But without its `--data-dir` a member serves an empty
keyspace, without its `--initial-cluster` it forms a cluster of its own, and without its `--client-cert-auth`
it lets everybody in.

A setting that was not read is accepted if another one has the same effect. A variable or a key is also
accepted if the settings in effect name another value for it. For example, a package's systemd unit may set
ETCD_DATA_DIR, while the operator's file has its own `data-dir`. A flag is not, because whoever has written
the command line has named the file there too, and we cannot know which of the two values is meant.

A name or a directory is accepted if the directory in use has the member's data, and the other one has none.
"""

from __future__ import annotations

import difflib
import os
import re
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.datadir.layout import may_hold_data
from miniraft.server.config.checks import ConfigError
from miniraft.server.config.settings import FLAGS

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from miniraft.server.config.settings import ServerConfig

# The flags that say who may connect, by the prefix of the port's flags
CERTIFICATE_RULES = {
    "": (
        "client-cert-auth",
        "trusted-ca-file",
        "client-crl-file",
        "client-cert-allowed-hostname",
        "client-cert-allowed-cn",
    ),
    "peer-": (
        "peer-client-cert-auth",
        "peer-trusted-ca-file",
        "peer-crl-file",
        "peer-cert-allowed-hostname",
        "peer-cert-allowed-cn",
    ),
}
_RESTRICTIONS = (*CERTIFICATE_RULES[""], *CERTIFICATE_RULES["peer-"], "host-whitelist")
# These matter only until the member has data.
_WAYS_TO_JOIN = (
    "initial-cluster",
    "initial-cluster-state",
    "discovery-srv",
    "discovery-endpoints",
    "statefulset",
)
# Their defaults are safe, so they matter only if the file has another value.
_SAFE_BY_DEFAULT = (
    "listen-client-urls",
    "listen-client-http-urls",
    "listen-peer-urls",
    "cors",
    "client-cert-optional",
    "allow-partitions",
    "force-new-cluster",
    "unsafe-no-fsync",
)
# What comes before a key of each group in the name of its flag
_PREFIXES = {
    "client-transport-security": ("", "client-", "client-cert-"),
    "peer-transport-security": ("peer-", "peer-cert-", ""),
}
_MIN_SIMILARITY = 0.85  # data-dri is taken for data-dir, but log-dir is not taken for wal-dir


class Unread(NamedTuple):
    """A setting that an operator has written, and that has no effect."""

    flag: str  # the name of the flag that it stands for
    value: Any
    written: str  # how the operator finds it, such as "ETCD_DATA_DIR"
    reason: str  # why it has no effect
    is_flag: bool = False  # it is on the command line


def flag_meant_by_key(keys: tuple[str, ...]) -> str:
    """Returns the flag for which an unknown key of a configuration file stands; empty if there is none."""
    key = keys[-1].replace("_", "-")
    if key.removeprefix("peer-") == "ca-file":  # its name up to etcd 3.3
        key = key.replace("ca-file", "trusted-ca-file")
    names = [prefix + key for prefix in _PREFIXES.get(keys[0], ("",))]
    exact = [name for name in names if name in FLAGS]
    similar = [
        found for name in names for found in difflib.get_close_matches(name, FLAGS, 1, _MIN_SIMILARITY)
    ]
    return next(iter(exact + similar), "")


def flag_meant_by_variable(variable: str) -> str:
    """Returns the flag for which an unknown variable stands, such as ETCD_DATADIR; empty if there is none.

    Only the separators may differ, because other programs have variables that begin with ETCD_ too.
    """
    letters = re.sub("[-_]", "", variable.removeprefix("ETCD_").lower())
    return next((name for name in FLAGS if name.replace("-", "") == letters), "")


def check_unread(
    unread: Iterable[Unread], given: Mapping[str, Any], config: ServerConfig, *, has_data: bool
) -> str:
    """Raises ConfigError if it is dangerous to ignore one of the settings.

    `given` are the settings that were read, by the name of their flag, and `config` is their result.
    If a name or a directory is ignored, returns a sentence that says where the data is.
    """
    caution = ""
    for setting in unread:
        if _is_in_effect(setting, config):
            continue
        default = FLAGS[setting.flag].default
        is_given = given.get(setting.flag, default) != default
        danger = _danger(setting, is_given=is_given, has_data=has_data)
        fix = f"set --{setting.flag} where it takes effect, or remove {setting.written} if it is not meant"
        if directories := _directories(setting, config):
            used, named = directories
            danger = f"The member would use {used}, and not {named}"
            match may_hold_data(Path(used)), may_hold_data(Path(named)):
                case False, False:
                    danger += ". Neither has data yet"
                case True, False:
                    danger = ""
                    caution = f"The data is in {used}, so move it before {setting.written} takes effect"
                case False, True:
                    caution = f"The data is in {named}"
                    danger += ", which has the data"
                    fix = f"set --{setting.flag} where it takes effect"
                case True, True:
                    caution = f"The data in use is in {used}, and {named} has other data"
                    danger += ". Both have data, and etcd would use the first"
        if danger and (setting.is_flag or not is_given):
            raise ConfigError(f"{setting.written} would be ignored, because {setting.reason}. {danger}", fix)
    return caution


def _directories(setting: Unread, config: ServerConfig) -> tuple[str, str] | None:
    """Returns the directory in use and the one that a setting asks for, if it asks for one."""
    if not setting.value or setting.value == FLAGS[setting.flag].default:
        return None
    match setting.flag:
        case "data-dir":
            return config.data_directory, str(setting.value)
        case "name" if not config.data_dir:
            return config.data_directory, f"{setting.value}.etcd"
        case "wal-dir":
            return config.wal_directory, str(setting.value)
    return None


def _is_in_effect(setting: Unread, config: ServerConfig) -> bool:
    """Whether the member does what the setting asks for anyway."""
    match setting.flag:
        case "data-dir":
            return os.path.realpath(str(setting.value)) == os.path.realpath(config.data_directory)
        case "wal-dir":
            return os.path.realpath(str(setting.value)) == os.path.realpath(config.wal_directory)
        case "client-cert-auth":
            return config.client_certificates_required
        case "peer-client-cert-auth":
            return config.peer_certificates_required
    return bool(setting.value == getattr(config, FLAGS[setting.flag].field))


def _danger(setting: Unread, *, is_given: bool, has_data: bool) -> str:
    """Returns a sentence on what could go wrong without the setting; empty if ignoring it is harmless."""
    name = setting.flag
    if name in _SAFE_BY_DEFAULT:
        return "The file has another value, which may be less safe" if is_given else ""
    if not setting.value or setting.value == FLAGS[name].default:
        return ""  # it asks for nothing
    if name in _WAYS_TO_JOIN and not has_data:
        return "The member could form a cluster of its own"
    if name in _RESTRICTIONS:
        return "The member could admit those whom it is meant to keep out"
    return ""
