"""Members at link-local IPv6 addresses, on hosts that are network namespaces."""

import subprocess
import sys
from contextlib import ExitStack

import pytest

from miniraft.certs import member_flags
from miniraft.client import Client
from tests.embed.hosts import Hosts
from tests.support.doctor import make_certificates
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require_program

pytestmark = pytest.mark.programs
ADDRESSES = {"n1": "fe80::1", "n2": "fe80::2", "n3": "fe80::3"}
URLS = {name: f"https://[{address}%25eth0]:2380" for name, address in ADDRESSES.items()}


def test_they_form_a_cluster_with_tls_and_send_a_snapshot(tmp_path, monkeypatch):
    for program in ("unshare", "nsenter", "ip"):
        require_program(program)
    monkeypatch.chdir(tmp_path)
    make_certificates("--out=tls", *(f"--member={name}={address}" for name, address in ADDRESSES.items()))

    def start(name):
        add_address = ["ip", "address", "add", f"{ADDRESSES[name]}/64", "dev", "eth0", "nodad"]
        subprocess.run([*hosts.on(name), *add_address], check=True)
        files = member_flags(tmp_path / "tls", name)
        flags = [
            f"--name={name}",
            f"--listen-peer-urls={URLS[name]}",
            f"--initial-advertise-peer-urls={URLS[name]}",
            f"--initial-cluster={','.join(map('='.join, URLS.items()))}",
            f"--listen-client-urls=unix://{name}:1",
            f"--advertise-client-urls=unix://{name}:1",
            "--snapshot-count=5",
            "--snapshot-catchup-entries=1",
            *(f"--{flag}={file or 'true'}" for flag, file in files.items() if flag.startswith("peer-")),
        ]
        with (tmp_path / f"{name}.log").open("w") as log:
            member = subprocess.Popen([*hosts.on(name), sys.executable, "-m", "miniraft", *flags], stderr=log)
        stack.enter_context(member)
        stack.callback(member.kill)
        return stack.enter_context(Client(f"unix://{name}:1", timeout=PATIENCE_SECONDS))

    with Hosts(ADDRESSES) as hosts, ExitStack() as stack:
        first = start("n1")
        second = start("n2")
        assert first.get("key") is None
        for number in range(50):
            first.put("key", str(number))
        for member in first, second:
            member.maintenance.defragment()  # commits the keyspace, after which the log is compacted
        assert start("n3").get("key").text == "49"
    log = (tmp_path / "n3.log").read_text()
    assert "installing a snapshot" in log
    assert "does not cover" not in log
