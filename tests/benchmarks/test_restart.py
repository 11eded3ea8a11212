"""The benchmark of restarts reports each kind of data, before and after a compaction."""

import re

import pytest

from benchmarks.restart import main
from tests.support.real_etcd import real_binary


@pytest.mark.slow
@pytest.mark.programs
def test_each_restart_has_a_row(capsys, monkeypatch):
    real_binary("etcd")
    monkeypatch.setattr("benchmarks.restart.interrupt_on_signals", lambda: None)
    assert main(["--rounds", "1", "--scale", "0.001"]) == 0
    assert re.findall(
        r"^\| (.*): until it serves, s \| [\d.]+ / [\d.]+ ", capsys.readouterr().out, re.MULTILINE
    ) == [
        "1,000 keys of 64 bytes",
        "1,000 keys of 64 bytes, compacted",
        "100 keys of 4,152 bytes",
        "100 keys of 4,152 bytes, compacted",
    ]
