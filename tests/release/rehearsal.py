"""A whole release to an index and a registry on loopback, from which it is then fetched again."""

import contextlib
import filecmp
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.release import steps
from tests.release.steps import Release, ReleaseError, run
from tests.support.free_ports import free_ports
from tests.support.waiting import until


@contextlib.contextmanager
def _serving(port: int, log: Path, *command: object) -> Iterator[None]:
    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with (
        log.open("w") as output,
        subprocess.Popen([*map(str, command)], stdout=output, stderr=output) as server,
    ):
        try:
            until(listens, log.read_text)
            yield
        finally:
            server.kill()


def rehearse(version: str) -> None:
    if not shutil.which("docker-registry"):
        raise ReleaseError(
            "docker-registry is not on the PATH: install it with: apt-get install docker-registry"
        )
    registry_port, index_port = free_ports(2)
    registry, index = f"127.0.0.1:{registry_port}", f"http://127.0.0.1:{index_port}/"
    os.environ |= {"TWINE_USERNAME": "rehearsal", "TWINE_PASSWORD": "rehearsal"}
    with tempfile.TemporaryDirectory() as scratch, contextlib.ExitStack() as stack:
        built, stored, fetched = directories = [
            Path(scratch, name) for name in ("built", "stored", "fetched")
        ]
        for directory in directories:
            directory.mkdir()
        settings = {"version": "0.1", "http": {"addr": registry}}
        settings["storage"] = {"filesystem": {"rootdirectory": f"{scratch}/registry"}}
        (file := Path(scratch, "registry.yaml")).write_text(json.dumps(settings))
        stack.enter_context(
            _serving(registry_port, file.with_suffix(".log"), "docker-registry", "serve", file)
        )
        pypiserver = (sys.executable, "-m", "pypiserver", "run", "--host=127.0.0.1", f"--port={index_port}")
        open_to_all = ("--authenticate=.", "--passwords=.", "--disable-fallback")
        stack.enter_context(
            _serving(index_port, Path(scratch, "index.log"), *pypiserver, *open_to_all, stored)
        )

        release, architecture = Release(version, f"{registry}/owner/name", built), steps.own_architecture()
        remove = ["docker", "rmi", release.image, f"{release.image}-{architecture}"]
        stack.callback(subprocess.run, remove, capture_output=True)
        for step in (steps.packages, steps.image, steps.chart):
            step(release)
        steps.publish(release, [architecture], index)

        download = ("download", "--no-deps", "--dest", fetched, f"--index-url={index}simple/")
        run(sys.executable, "-m", "pip", "--isolated", *download, f"miniraft=={version}")
        run(
            "helm",
            "pull",
            f"{release.charts}/miniraft",
            f"--version={version}",
            *release.plain_http,
            cwd=fetched,
        )
        for file in (release.packages[0], release.chart):
            if not filecmp.cmp(file, fetched / file.name, shallow=False):
                raise ReleaseError(f"the published {file.name} is not the one that was tried")
        run("docker", "run", "--rm", "--network=none", release.image, "miniraft", "--version", shows=version)
