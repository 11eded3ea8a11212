"""The program of the chart's restore job, on directories."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from miniraft.client import Client
from miniraft.testing import Etcd
from tests.chart.namespace import CHART

pytestmark = pytest.mark.slow


def name(hour, revision, cluster=1):
    return f"etcd-{cluster:016x}-20260101T{hour:02}0000.000000Z-rev{revision}.db"


def test_it_takes_the_newest_intact_backup_and_can_be_repeated(tmp_path):
    volume, backups = tmp_path / "volume", tmp_path / "backups"
    (volume / "restoring" / "member").mkdir(parents=True)  # of an attempt that was killed
    backups.mkdir()

    def restore(place=backups):
        """Returns the exit code and the output."""
        done = subprocess.run(
            [sys.executable, CHART / "files" / "restore.py", volume, place],
            env=os.environ | {"PATH": str(Path(sys.executable).parent)},
            capture_output=True,
            text=True,
            timeout=300,
        )
        return done.returncode, done.stdout + done.stderr

    with Etcd() as server, Client(server.url) as client:
        snapshot = b"".join(client.maintenance.snapshot())
    (backups / name(4, 9)).write_bytes(snapshot[:-1] + bytes([snapshot[-1] ^ 1]))
    code, output = restore()
    assert (code, "Found no intact backup" in output) == (1, True)

    for file in (name(1, 1), name(3, 5), "zzz.db"):
        (backups / file).write_bytes(snapshot)
    for other, cause in ((name(2, 3, cluster=2), "backups of 2 clusters"), (name(2, 7), "has gone back")):
        (backups / other).write_bytes(snapshot)
        code, output = restore()
        assert (code, (volume / "data").exists()) == (1, False)
        assert [text for text in (cause, "restore.file", other, name(4, 9)) if text not in output] == []
        (backups / other).unlink()
    for ending, meaning in ((".keep", "the last one before a possible loss"), (".unsure.keep", "the next")):
        (mark := backups / f"{name(1, 1)}{ending}").touch()
        code, output = restore()
        assert (code, f"{name(1, 1)} ({meaning}" in output) == (1, True)
        mark.unlink()

    code, output = restore()
    assert (code, f"Restoring {backups / name(3, 5)}" in output) == (0, True), output
    record = (volume / "data" / "restored-from").read_text()
    assert f"{name(4, 9)} is damaged" in record
    code, output = restore()
    assert (code, "An earlier attempt has completed that" in output) == (0, True)

    code, output = restore(backups / "mistyped.db")
    assert (code, "no such file" in output) == (1, True)
    assert (volume / "data" / "restored-from").read_text() == record
    (backups / name(2, 3, cluster=2)).write_bytes(snapshot)
    assert restore(backups / "zzz.db")[0] == 0
    assert (volume / "data" / "restored-from").read_text() == f"{backups / 'zzz.db'}\n"

    next((volume / "data").glob("member/wal/*.wal")).touch()  # as by a member
    code, output = restore()
    assert (code, "a restore never replaces data" in output) == (1, True)
