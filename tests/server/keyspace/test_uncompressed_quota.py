"""--quota-uncompressed-bytes, with values that take almost no space in the file."""

import json
import re
from contextlib import suppress

import pytest

from miniraft.client import NoSpaceError, prefix
from miniraft.testing import Etcd
from tests.support.etcdctl import run_ours
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


QUOTA_BYTES, VALUE = 1 << 20, bytes(100_000)
FLAGS = (f"--quota-backend-bytes={QUOTA_BYTES}", "--backend-batch-limit=1")


def doctor(etcd):
    report = json.loads(run_ours(f"--endpoints={etcd.url}", "doctor", "-w=json", "--sample=0s").out)
    return {finding["name"]: finding for finding in report["findings"]}


def test_writes_end_at_eight_times_the_quota_after_warnings(caplog):
    with Etcd(*FLAGS) as etcd:
        with suppress(NoSpaceError):
            for number in range(200):
                etcd.client.put(f"k/{number}", VALUE)
        assert 0.95 < number * len(VALUE) / (8 * QUOTA_BYTES) < 1.5
        assert etcd.client.maintenance.status().db_size < QUOTA_BYTES / 2
        assert "raise --quota-uncompressed-bytes" in doctor(etcd)["alarm-nospace"]["advice"]
    warning = r"uncompressed, the keyspace takes \d+% of its quota.*raise --quota-uncompressed-bytes"
    assert re.search(warning + r"(.|\n)*on the uncompressed size", caplog.text)


def test_data_beyond_it_opens_and_the_printed_steps_bring_it_back(tmp_path, caplog):
    with Etcd(*FLAGS, "--quota-uncompressed-bytes=-1", folder=tmp_path) as etcd:
        for number in range(150):
            etcd.client.put(f"k/{number:03}", VALUE)
    with Etcd(*FLAGS, folder=tmp_path) as etcd:
        client = etcd.client
        with pytest.raises(NoSpaceError):
            client.put("a", "b")
        assert "a larger --quota-uncompressed-bytes" in caplog.text
        assert [pair.value for pair in client.get_range(prefix("k/"))] == [VALUE] * 150
        revision = client.delete(prefix("k/0")).revision
        for step in (("compact", str(revision)), ("defrag", "--cluster"), ("alarm", "disarm")):
            assert run_ours(f"--endpoints={etcd.url}", *step).code == 0
        client.put("a", "b")
        until(lambda: "quota" not in doctor(etcd), "a size below the warning")
