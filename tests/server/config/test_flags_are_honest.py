"""Every flag and feature gate is either read by the program or documented as having no effect."""

import re
from pathlib import Path

import pytest

from miniraft.server.config.settings import FLAGS
from miniraft.server.config.values import FEATURE_GATES, IGNORED_GATES

PACKAGE = Path(__file__).parents[3] / "miniraft"

# Field -> the properties or methods of the config through which the program reads it.
READ_THROUGH = {
    "data_dir": ("data_directory",),
    "initial_cluster": ("initial_members",),
    "feature_gates": (r"feature\(",),
    "auto_compaction_mode": ("auto_compaction_period_seconds", "auto_compaction_revisions"),
    "auto_compaction_retention": ("auto_compaction_period_seconds", "auto_compaction_revisions"),
    "client_cert_auth": ("client_certificates_required",),
    "peer_client_cert_auth": ("peer_certificates_required",),
    "tls_min_version": ("tls_limits",),
    "tls_max_version": ("tls_limits",),
    "cipher_suites": ("tls_limits",),
}
# Not read: only one value is valid, or each gate is checked separately.
NOTHING_TO_READ = {"logger", "feature-gates"}


@pytest.fixture(scope="module")
def program():
    files = [
        file
        for package in ("api", "server", "testing")
        for file in (PACKAGE / package).rglob("*.py")
        if file.parent != PACKAGE / "server" / "config" or file.name == "assembly.py"
    ]
    return "\n".join(file.read_text() for file in [*files, PACKAGE / "__main__.py"])


def is_read(flag, program):
    names = (rf"{flag.field}\b", *READ_THROUGH.get(flag.field, ()))
    return any(re.search(rf"config\.{name}", program) for name in names)


@pytest.mark.parametrize("flag", FLAGS.values(), ids=lambda flag: flag.name)
def test_a_flag_is_either_read_or_documented_as_ignored(flag, program):
    if flag.name in NOTHING_TO_READ:
        return
    if not flag.ignored:
        assert is_read(flag, program), f"--{flag.name} is not read: set ignored= to the reason in settings.py"
    else:
        assert not is_read(flag, program), f"--{flag.name} is read: remove its ignored= in settings.py"


@pytest.mark.parametrize("gate", FEATURE_GATES)
def test_a_feature_gate_is_either_read_or_documented_as_ignored(gate, program):
    gate_is_read = re.search(rf"feature\([\"']{gate}[\"']\)", program) is not None
    assert gate_is_read is not (gate in IGNORED_GATES), f"gate {gate}: correct IGNORED_GATES in values.py"
