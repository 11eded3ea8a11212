"""Prometheus's own promtool accepts the alert rules of the manual, and they fire when they should."""

import re
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.support.requirements import require_program

pytestmark = pytest.mark.programs

DOCS = Path(__file__).parents[2] / "docs"
BACKUP = 'kube_cronjob_status_last_successful_time{cronjob="store-backup"}'
# promtool's clock begins at 0, but a metric is 0 until its event has happened. So the samples, one a minute,
# are two days earlier than they would be.
NEVER = -2 * 24 * 3600
# For each alert: its series, the values of that, and whether the alert fires at some times.
EXPECTED = {
    "EtcdKeyspaceReplaced": (
        "miniraft_keyspace_replaced_time_seconds",
        f"{NEVER}+0x9 600+0x1500",
        {"5m": False, "11m": True, "24h": True, "25h": False},
    ),
    "EtcdTaskKeepsFailing": (
        "miniraft_task_restarts_total",
        "0+0x4 1+0x24 1+1x30",
        {"7m": False, "16m": False, "50m": True},
    ),
    "EtcdBackupTooOld": (BACKUP, "0+0x300", {"2h": False, "3h5m": False, "4h": True}),
}


def rules():
    pages = [page.read_text() for page in sorted(DOCS.rglob("*.md"))]
    blocks = [block for page in pages for block in re.findall(r"```yaml\n(- alert:.*?)```", page, re.DOTALL)]
    return [rule for block in blocks for rule in yaml.safe_load(block)]


def test_each_rule_fires_when_it_should(tmp_path):
    require_program("promtool")
    assert {rule["alert"] for rule in rules()} == EXPECTED.keys()
    tests = [
        {
            "interval": "1m",
            "input_series": [{"series": series, "values": values}],
            "alert_rule_test": [
                {"alertname": name, "eval_time": time, "exp_alerts": [{}] * fires}
                for time, fires in times.items()
            ],
        }
        for name, (series, values, times) in EXPECTED.items()
    ]
    (tmp_path / "rules.yml").write_text(yaml.safe_dump({"groups": [{"name": "etcd", "rules": rules()}]}))
    (tmp_path / "tests.yml").write_text(yaml.safe_dump({"rule_files": ["rules.yml"], "tests": tests}))
    for command in (("check", "rules", "rules.yml"), ("test", "rules", "tests.yml")):
        done = subprocess.run(
            ["promtool", *command], cwd=tmp_path, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
