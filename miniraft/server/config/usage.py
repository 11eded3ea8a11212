"""The output of `miniraft help flags` and --version."""

from __future__ import annotations

import platform
from typing import TYPE_CHECKING, Any

from miniraft.common import version
from miniraft.common.gotext import format_duration
from miniraft.server.config.settings import FLAGS, SECTIONS
from miniraft.server.config.values import DURATION, FEATURE_GATES

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.server.config.settings import Flag

USAGE = """\
Usage:

  miniraft [flags]
    Start a member. Without flags: one member on localhost:2379, data in default.etcd.

  miniraft --config-file FILE
    Read the settings from a YAML file; other flags and the environment are ignored.
    If it is dangerous to ignore one of them, such as --data-dir, the member does not start.

  miniraft --version
    Show the version.

  miniraft help flags
    Show the flags. Each has an environment variable: --data-dir is ETCD_DATA_DIR.

  miniraft --help
    Show the commands.
"""

_MACHINES = {"x86_64": "amd64", "aarch64": "arm64"}


def version_text() -> str:
    """Returns the four lines of `etcd --version`; scripts parse the first."""
    machine = platform.machine()
    return (
        f"etcd Version: {version.SERVER_VERSION}\n"
        f"Git SHA: none (miniraft {version.RELEASE})\n"
        f"Go Version: none (Python {platform.python_version()})\n"
        f"Go OS/Arch: {platform.system().lower()}/{_MACHINES.get(machine, machine)}\n"
    )


def help_text() -> str:
    """Returns the usage, all flags with their defaults, and the feature gates."""
    lines = [USAGE]
    for section in SECTIONS:
        lines.append(f"{section}:")
        lines.extend(line for flag in FLAGS.values() if flag.section == section for line in _flag_lines(flag))
        lines.append("")
    lines.append("Feature gates (--feature-gates=Name=true,Name=false):")
    lines.extend(f"  {name} ({'on' if enabled else 'off'})" for name, enabled in FEATURE_GATES.items())
    return "\n".join(lines) + "\n"


def _flag_lines(flag: Flag) -> Iterator[str]:
    yield f"  --{flag.name} '{shown_default(flag)}'"
    note = f" (accepted without effect: {flag.ignored})" if flag.ignored else ""
    yield f"    {flag.meaning}{note}"


def shown_default(flag: Flag) -> str:
    """Returns a flag's default in command-line syntax; empty if there is none."""
    value: Any = flag.default
    if flag.name == "data-dir":
        return "${name}.etcd"
    if flag.name == "feature-gates":
        return ""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, tuple):
        return ",".join(value)
    if flag.kind is DURATION:
        return format_duration(round(value * 1e9))
    return str(value)
