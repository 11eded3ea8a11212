"""Warnings of what will trouble a member later."""

import shutil
import time
from contextlib import closing
from http.client import HTTPConnection

import google_crc32c
import pytest

from miniraft.server.config.settings import ServerConfig
from miniraft.server.start import early_warnings
from miniraft.server.start.early_warnings import EarlyWarnings, Keyspace
from tests.support.certificates import CertificateAuthority
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import MINIRAFT, Tls, running_server

DAY = 24 * 3600


def test_checksums_in_pure_python(logged, monkeypatch):
    early_warnings.warn_of_slow_checksums()
    assert not logged
    monkeypatch.setattr(google_crc32c, "implementation", "python")
    early_warnings.warn_of_slow_checksums()
    ((level, message, _),) = logged
    assert (level, message.partition(":")[0]) == ("warn", "checksums run in pure Python")


@pytest.mark.parametrize(
    ("config", "after", "minutes"),
    [
        ({}, lambda minute: Keyspace(50_000 * minute, 0, 0), [10, 70]),
        ({}, lambda minute: Keyspace(minute, 0, 5 * minute), [20, 80]),
        ({}, lambda minute: Keyspace(minute, 0, minute // 10), []),
        ({}, lambda minute: Keyspace(50_000 * minute, minute // 5, 0), []),
        ({"auto_compaction_retention": "24h"}, lambda minute: Keyspace(50_000 * minute, 0, 0), []),
    ],
    ids=["revisions", "bytes", "little growth", "a client compacts", "automatic compaction"],
)
def test_history_that_nothing_compacts(logged, config, after, minutes):
    checks, warned = EarlyWarnings(ServerConfig(**config)), []
    for minute in range(100):
        checks.check_history(after(minute), 1000, 60 * minute)
        warned += [minute] * (len(logged) - len(warned))
    assert warned == minutes


def test_a_certificate_is_warned_of_daily_until_it_is_replaced(logged, tmp_path):
    ca = CertificateAuthority(tmp_path)
    file = str(ca.issue("member").cert_file)
    checks = EarlyWarnings(ServerConfig(cert_file=file))
    checks.read_certificates()
    ((sample,),) = (metric.samples for metric in checks.metrics() if "certificate" in metric.name)
    for days_left in (31, 29, 28.5, 27.9, -1):
        checks.check_certificates(sample.value - days_left * DAY)
    assert [message for _, message, _ in logged] == ["certificate expires soon"] * 2 + [
        "certificate has expired"
    ]
    shutil.copy(ca.issue("renewed", valid_days=1000).cert_file, file)
    checks.read_certificates()
    checks.check_certificates(sample.value + 2 * DAY)
    assert len(logged) == 3


@pytest.mark.real_time
def test_the_expiry_is_a_metric(tmp_path):
    own = CertificateAuthority(tmp_path / "ca").issue("member", hosts=("127.0.0.1",), valid_days=100)
    address = f"127.0.0.1:{free_port()}"
    flag, tls = f"--listen-metrics-urls=http://{address}", Tls(own.cert_file, own.key_file)
    with (
        running_server(tmp_path, flag, program=MINIRAFT, tls=tls),
        closing(HTTPConnection(address, timeout=PATIENCE_SECONDS)) as connection,
    ):
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    samples = dict(line.rsplit(" ", 1) for line in lines)
    end = float(samples[f'miniraft_certificate_expiry_time_seconds{{file="{own.cert_file}",role="own"}}'])
    assert round((end - time.time()) / DAY) in (99, 100)
