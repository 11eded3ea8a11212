"""Follows docs/operating/undo.md, "I deleted something", on a cluster of the test."""

import contextlib
import re
import shlex
import sys
import tempfile
from pathlib import Path

from miniraft.client import Client
from miniraft.tools.open.address import DEFAULT_URL
from tests.documentation.pages import blocks, commands
from tests.documentation.typist import Shell
from tests.support.certificates import CertificateAuthority
from tests.support.etcdctl import Running
from tests.support.local_cluster import ENVIRONMENT, ROOT
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require_program
from tests.support.server_under_test import PROGRAMS, Tls, running_server


@contextlib.contextmanager
def reader_of_the_page(directory, program):
    """Starts a member that asks for certificates, and yields a Reader."""
    ca = CertificateAuthority(directory)
    issued = ca.issue("server")
    tls = Tls(issued.cert_file, issued.key_file, ca.cert_file)
    with contextlib.ExitStack() as stack:
        address = stack.enter_context(
            running_server(directory, program=PROGRAMS[program](), tls=tls, own_flags=())
        )
        yield Reader(directory, f"https://{address}", tls, stack)


class Reader:
    """Types the page's commands, with this cluster's paths and the revision that `history` has printed."""

    def __init__(self, directory, url, tls, stack):
        self.url, self.tls, self._directory, self._stack = url, tls, directory, stack
        files = {"cacert": tls.ca_file, "cert": tls.cert_file, "key": tls.key_file}
        self.client = stack.enter_context(Client(url, **files, timeout=PATIENCE_SECONDS))
        path = f"{Path(sys.executable).parent}:{ENVIRONMENT['PATH']}"
        require_program("zsh")
        shell = Shell(directory, ENVIRONMENT | {"PATH": path}, default="zsh")
        self.shell = stack.enter_context(contextlib.closing(shell))
        short = stack.enter_context(tempfile.TemporaryDirectory())  # `directory` may be too long for a socket
        self._past, self._revision = f"unix://{short}/open.sock", ""
        self._is_past_open = False
        self._places = {
            "/var/lib/etcd": directory / "data",
            "https://127.0.0.1:2379": url,
            DEFAULT_URL: self._past,
            "/etc/kubernetes/pki/etcd/ca.crt": tls.ca_file,
            "/etc/kubernetes/pki/etcd/server.crt": tls.cert_file,
            "/etc/kubernetes/pki/etcd/server.key": tls.key_file,
        }

    def back_up(self):
        with (self._directory / "backup.db").open("wb") as file, self.client.maintenance.snapshot() as chunks:
            file.writelines(chunks)

    def compact(self):
        self.client.compact(self.client.get_range("any").revision, physical=True)
        self.client.maintenance.defragment()

    def follow(self, section):
        """Returns the output of the section whose heading begins so."""
        page = blocks((ROOT / "docs" / "operating" / "undo.md").read_text())
        found = [block for block in page if block.kind == "shell" and block.section.startswith(section)]
        assert found, section
        return "".join(self.type(command.text) for block in found for command in commands(block.text))

    def type(self, line):
        reads_history = line.startswith(("miniraft history", "miniraft revert"))
        if self._is_past_open and reads_history and "--from" not in line:
            line += f" --from {DEFAULT_URL}"  # as the page says for a history that is compacted
        for place, here in self._places.items():
            line = line.replace(place, shlex.quote(str(here)))
        if line.startswith("miniraft open"):
            line = f"cd {shlex.quote(str(self._directory))}; exec {shlex.quote(sys.executable)} -m {line}"
            opened = Running(
                self._directory, ["bash", "-c", f"{line} --listen-client-urls {shlex.quote(self._past)}"]
            )
            self._stack.callback(opened.interrupt)
            opened.wait_for(b"Serving read-only")
            self._is_past_open = True
            return ""
        line = re.sub(r"--to-rev \d+", f"--to-rev {self._revision} --yes", line)
        code, output = self.shell.run(line)
        assert code == 0, f"{line}\n{output}"
        if " history " in line:
            self._revision = "".join(re.findall(r"--to-rev (\d+)", output))
        return output
