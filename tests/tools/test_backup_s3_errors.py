"""What `miniraft backup` and the chart's restore job do when an S3 server on loopback refuses them."""

import os
import subprocess
import sys
import threading
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest

from miniraft.cli.failure import SilentExit
from miniraft.testing import Etcd
from miniraft.tools.backup import command
from miniraft.tools.backup.retention import Backup
from tests.chart.namespace import CHART
from tests.support.etcdctl import run_ours
from tests.support.patience import PATIENCE_SECONDS
from tests.support.s3 import use_only

pytestmark = pytest.mark.programs  # boto3


class Refusing(BaseHTTPRequestHandler):
    def answer(self):
        store = self.server
        store.regions.add(self.headers["Authorization"].split("/")[2])
        store.key_ids.append(self.headers["Authorization"].split("/")[0].partition("=")[2])
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        is_allowed = store.allows_listing and self.command == "GET"
        self.send_response(200 if is_allowed else store.status)
        self.end_headers()
        error = f"<Error><Code>{store.code}</Code><Message>{store.message}</Message></Error>"
        if store.code:
            self.wfile.write(b"<ListBucketResult/>" if is_allowed else error.encode())

    do_GET = do_HEAD = do_PUT = do_DELETE = answer  # noqa: N815


@pytest.fixture
def store(monkeypatch):
    with HTTPServer(("127.0.0.1", 0), Refusing) as server:
        server.regions, server.allows_listing = set(), False
        server.status, server.key_ids = 403, []
        server.code, server.message = "Unusual", "no reason"
        use_only(monkeypatch, server.server_port)
        monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def failed_backup(endpoint=f"unix://{os.devnull}"):
    """Returns the error and the advice. The bucket's name has words that must not count as evidence."""
    done = run_ours("--endpoints", endpoint, "backup", "s3://md5-region-credentials/etcd")
    assert done.code == 1
    error, _, advice = done.error_text.rpartition("Error: could not")[2].partition("\n")
    return error, advice


@pytest.mark.parametrize(
    ("code", "message", "setting"),
    [
        ("AuthorizationHeaderMalformed", "the region 'us-east-1' is wrong", "AWS_DEFAULT_REGION"),
        ("SecondLevelDomainForbidden", "Please use virtual hosted style to access.", "addressing_style"),
        ("PathStyleDomainForbidden", "no reason", "addressing_style"),
        ("InvalidAccessKeyId", "no reason", "AWS_ACCESS_KEY_ID"),
        ("SignatureDoesNotMatch", "wrong AWS4-HMAC-SHA256", "AWS_SECRET_ACCESS_KEY"),
        ("ExpiredToken", "no reason", "AWS_SESSION_TOKEN"),
        ("XAmzContentSHA256Mismatch", "no reason", "AWS_REQUEST_CHECKSUM_CALCULATION"),
        ("AccessDenied", "no s3:ListBucket on arn:aws:s3:::md5-region-credentials", "allow listing"),
    ],
)
def test_the_servers_error_is_quoted_and_decides_the_advice(store, code, message, setting):
    store.code, store.message = code, message
    error, advice = failed_backup()
    assert f"({code})" in error
    assert message in error
    assert setting in advice


def test_a_403_without_a_body_names_both_causes(store):
    store.code = None
    error, advice = failed_backup()
    assert "(403)" in error
    assert "credentials" in advice
    assert "allows listing" in advice


def test_no_cause_is_guessed_for_an_unknown_error(store):
    store.allows_listing = True
    with Etcd() as member:
        error, advice = failed_backup(member.endpoint)
    assert "upload to" in error
    assert "(Unusual)" in error
    assert not advice


@pytest.mark.parametrize("name", ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"])
def test_a_variable_with_a_newline_is_named_but_not_shown(store, monkeypatch, name):
    monkeypatch.setenv(name, "hunter2\n")
    error, advice = failed_backup()
    assert f"{name} begins or ends with a newline" in advice
    assert "hunter2" not in error + advice


@pytest.mark.parametrize(
    ("other", "expected"), [("", "north-1"), ("variable", "south-1"), ("file", "west-1")]
)
def test_aws_region_counts_where_no_other_is_set(store, monkeypatch, tmp_path, other, expected):
    monkeypatch.setenv("AWS_REGION", "north-1")
    if other == "variable":
        monkeypatch.setenv("AWS_DEFAULT_REGION", "south-1")
    if other == "file":
        (tmp_path / "config").write_text("[default]\nregion = west-1\n")
        monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    failed_backup()
    assert store.regions == {expected}

    store.regions.clear()
    restore = [sys.executable, CHART / "files" / "restore.py", tmp_path, "s3://bucket/etcd/"]
    subprocess.run(restore, capture_output=True, timeout=PATIENCE_SECONDS)
    assert store.regions == {expected}


def failed_restore(directory):
    restore = [sys.executable, CHART / "files" / "restore.py", directory, "s3://bucket/etcd/"]
    done = subprocess.run(restore, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert (done.returncode, "Traceback" in done.stderr) == (1, False)
    return done.stderr


def test_endless_redirects_are_explained(store, tmp_path):
    store.status, store.code = 301, None
    error, advice = failed_backup()
    assert "keeps redirecting" in error
    assert "https://" in advice
    assert "keeps redirecting" in failed_restore(tmp_path)


def test_expired_credentials_are_explained(store, monkeypatch, tmp_path):
    monkeypatch.setenv("AWS_SESSION_TOKEN", "token")
    monkeypatch.setenv("AWS_CREDENTIAL_EXPIRATION", "2020-01-01T00:00:00Z")
    _, advice = failed_backup()
    assert "have expired" in advice
    assert "expired" in failed_restore(tmp_path)


def test_every_backup_reads_the_credentials_file_again(store, monkeypatch, tmp_path):
    file, key_ids = tmp_path / "credentials", ["third", "second", "first"]

    def rotate_keys(_seconds=0):
        if not key_ids:
            raise SilentExit(0)
        file.write_text(f"[default]\naws_access_key_id = {key_ids.pop()}\naws_secret_access_key = secret\n")

    store.allows_listing = True
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(file))
    monkeypatch.setattr(command, "clock", lambda: -60 * len(key_ids))
    monkeypatch.setattr(command, "time", SimpleNamespace(sleep=rotate_keys))
    monkeypatch.setattr(command, "_back_up", lambda *_: Backup(1, datetime.now(UTC), 1))
    rotate_keys()
    run_ours("backup", "s3://bucket/etcd", "--every=1m")
    assert store.key_ids == ["first", "second", "third"]
