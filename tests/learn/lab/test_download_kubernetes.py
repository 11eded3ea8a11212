"""The Dockerfile's download of Kubernetes, from a mirror on loopback. See also tests/kubernetes/."""

import hashlib
import os
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from miniraft.learn import lab
from tests.support.free_ports import free_port
from tests.support.requirements import require_program

pytestmark = pytest.mark.programs

SCRIPT = Path(lab.__file__).with_name("download_kubernetes.sh")


class Mirror(BaseHTTPRequestHandler):
    """The first part of the path says whether the release is whole, damaged or absent."""

    def do_GET(self):
        kind = self.path.split("/")[1]
        body = b"half" if kind == "damaged" else b"program"
        if self.path.endswith(".sha256"):
            body = hashlib.sha256(b"program").hexdigest().encode()
        self.send_response(404 if kind == "absent" else 200)
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture(scope="module")
def mirror():
    with HTTPServer(("127.0.0.1", 0), Mirror) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def download(directory, releases, version="1.2.3"):
    require_program("curl")
    require_program("dpkg")
    variables = {"PATH": os.environ["PATH"], "KUBERNETES_RELEASES": releases, "KUBERNETES_VERSION": version}
    return subprocess.run(
        ["sh", SCRIPT, directory], env=variables, capture_output=True, text=True, timeout=100
    )


def test_the_programs_are_downloaded_only_if_a_version_is_given(tmp_path, mirror):
    assert download(tmp_path, f"{mirror}/whole", version="").returncode == 0
    assert list(tmp_path.iterdir()) == []
    assert download(tmp_path, f"{mirror}/whole").returncode == 0
    assert [os.access(file, os.X_OK) for file in tmp_path.iterdir()] == [True] * 4


@pytest.mark.parametrize(
    ("kind", "cause"), [("closed", "connect"), ("absent", "404"), ("damaged", "checksum")]
)
def test_a_failure_names_the_url_the_cause_and_the_variable(tmp_path, mirror, kind, cause):
    releases = f"http://127.0.0.1:{free_port()}" if kind == "closed" else f"{mirror}/{kind}"
    done = download(tmp_path, releases)
    assert done.returncode == 1
    what, why, remedy = done.stderr.splitlines()
    assert what.startswith(f"Kubernetes could not be downloaded from {releases}/v1.2.3/bin/linux/")
    assert cause in why
    assert "mirror, set KUBERNETES_RELEASES" in remedy
