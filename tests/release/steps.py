"""Builds what a release has, tries each as a user would, and publishes them. Only the standard library."""

import json
import os
import re
import secrets
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[2]
_TIMEOUT_SECONDS, _START_SECONDS = 1200, 120
_FIRST_PROGRAM = """
from miniraft.testing import EtcdCluster
with EtcdCluster(3) as cluster:
    cluster.client.put("greeting", "hello")
    print(cluster.client.get("greeting").text)
"""


class ReleaseError(Exception):
    pass


class Release(NamedTuple):
    version: str
    repository: str  # of the image: REGISTRY/OWNER/NAME
    directory: Path

    @property
    def image(self) -> str:
        return f"{self.repository}:{self.version}"

    @property
    def charts(self) -> str:
        return f"oci://{self.repository}/charts"

    @property
    def packages(self) -> list[Path]:
        return [self.directory / f"miniraft-{self.version}{end}" for end in ("-py3-none-any.whl", ".tar.gz")]

    @property
    def chart(self) -> Path:
        return self.directory / f"miniraft-{self.version}.tgz"

    def image_file(self, architecture: str) -> Path:
        return self.directory / f"image-{self.version}-{architecture}.tar"

    @property
    def plain_http(self) -> list[str]:
        """Helm's flag for a registry on loopback, which Docker too reaches without TLS."""
        return ["--plain-http"] if self.repository.startswith("127.0.0.1:") else []


def run(*words: object, shows: str = "", cwd: Path = ROOT) -> str:
    """Returns the output of a command that must succeed, and print `shows`."""
    command = list(map(str, words))
    print("+", shlex.join(command), flush=True)
    try:
        done = subprocess.run(command, cwd=cwd, stdout=subprocess.PIPE, text=True, timeout=_TIMEOUT_SECONDS)
    except FileNotFoundError:
        raise ReleaseError(f"{command[0]} is not on the PATH: install it") from None
    if done.returncode != 0:
        raise ReleaseError(f"{done.stdout}the last command ended with code {done.returncode}")
    if shows not in done.stdout:
        raise ReleaseError(f"{done.stdout}the last command did not print {shows!r}")
    return done.stdout


def version_of(tag: str | None, root: Path = ROOT) -> str:
    """The version that the tag and all files agree on."""
    chart, module = (root / "chart/Chart.yaml").read_text(), (root / "miniraft/common/version.py").read_text()
    version = tomllib.loads((root / "pyproject.toml").read_text())["project"]["version"]
    others = {
        "miniraft/common/version.py": re.findall(r'(?m)^RELEASE = "(.*?)"', module),
        "chart/Chart.yaml": re.findall(r'(?m)^(?:version|appVersion): "?([^"\s]+)', chart),
        "the tag": [version if tag is None else tag.removeprefix("v")],
    }
    for place, found in others.items():
        if set(found) != {version}:
            raise ReleaseError(
                f"pyproject.toml has {version}, {place} {' and '.join(found)}: make them equal"
            )
    return version


def packages(release: Release) -> None:
    """The wheel is built from the source archive, so trying it tries both."""
    with tempfile.TemporaryDirectory() as scratch:
        run(sys.executable, "-m", "build", "--outdir", scratch)
        run(sys.executable, "-m", "venv", Path(scratch, "venv"))
        programs, elsewhere = Path(scratch, "venv/bin"), Path(scratch)
        run(programs / "pip", "install", "--quiet", elsewhere / release.packages[0].name)
        run(programs / "miniraft", "--version", shows=release.version, cwd=elsewhere)
        for name in ("etcdctl-py", "etcdutl-py", "miniraft-certs"):
            run(programs / name, "--help", cwd=elsewhere)
        run(programs / "python", "-c", _FIRST_PROGRAM, shows="hello", cwd=elsewhere)
        for file in release.packages:
            shutil.move(elsewhere / file.name, file)


def image(release: Release) -> None:
    """For this machine's architecture, so that what is published has run without emulation."""
    architecture = own_architecture()
    name = f"{release.image}-{architecture}"
    run("docker", "build", "--quiet", "--tag", name, ".")
    container = run("docker", "run", "--detach", "--network=none", name).strip()
    try:
        _wait_until_serving(container)
        etcdctl = ("docker", "exec", container, "etcdctl", "--dial-timeout=60s", "--command-timeout=60s")
        run("docker", "exec", container, "miniraft", "--version", shows=release.version)
        run(*etcdctl, "put", "greeting", "hello", shows="OK")
        run(*etcdctl, "get", "greeting", shows="hello")
    finally:
        run("docker", "rm", "--force", "--volumes", container)
    run("docker", "save", "--output", release.image_file(architecture), name)


def _wait_until_serving(container: str) -> None:
    """A client does not wait for a port at which nothing listens yet."""
    deadline = time.monotonic() + _START_SECONDS
    while "ready to serve client requests" not in (log := subprocess.getoutput(f"docker logs {container}")):
        if time.monotonic() > deadline:
            raise ReleaseError(f"{log}\nthe image's member does not serve after {_START_SECONDS} s")
        time.sleep(1)


def own_architecture() -> str:
    return run("docker", "version", "--format={{.Server.Arch}}").strip()


def chart(release: Release) -> None:
    """Its default image is the release's. It is tried with the cluster and the image of the chart's tests."""
    kubeconfig, tried = (os.environ.get(f"MINIRAFT_TEST_{name}", "") for name in ("KUBECONFIG", "IMAGE"))
    if not (tried and Path(kubeconfig).is_file()):
        raise ReleaseError(
            "trying the chart needs a cluster: set MINIRAFT_TEST_KUBECONFIG and MINIRAFT_TEST_IMAGE"
        )
    with tempfile.TemporaryDirectory() as scratch:
        values = shutil.copytree(ROOT / "chart", Path(scratch, "chart")) / "values.yaml"
        own_image = f"image:\n  repository: {json.dumps(release.repository)}\n"
        values.write_text(re.sub(r"(?m)^(#.*\n)*image:\n  repository: .*\n", own_image, values.read_text()))
        run("helm", "package", values.parent, "--destination", scratch)
        package = Path(scratch, release.chart.name)
        run("helm", "template", "store", package, "--set=tls.issuerRef.name=any", shows=release.image)
        _install(package, kubeconfig, tried)
        shutil.move(package, release.chart)


def _install(package: Path, kubeconfig: str, tried: str) -> None:
    """Types what Helm prints."""
    cluster, namespace = f"--kubeconfig={Path(kubeconfig).absolute()}", f"release-{secrets.token_hex(4)}"
    repository, _, tag = tried.rpartition(":")
    values = f"--set-string=image.repository={repository},image.tag={tag},persistence.size=1Gi"
    run("kubectl", cluster, "create", "namespace", namespace)
    try:
        notes = run("helm", cluster, "--namespace", namespace, "install", "store", package, values)
        lines = [shlex.split(line)[1:] for line in notes.splitlines() if line.startswith("  kubectl ")]
        for words, shows in zip(lines, ("", "OK", "hello"), strict=True):
            run("kubectl", cluster, *words, shows=shows)
    finally:
        run("kubectl", cluster, "delete", "namespace", namespace, "--wait=false")


def publish(release: Release, architectures: list[str], index: str | None) -> None:
    """The index comes last: it alone refuses to take a version twice."""
    images = {
        f"{release.image}-{architecture}": release.image_file(architecture) for architecture in architectures
    }
    for file in (*release.packages, release.chart, *images.values()):
        if not file.exists():
            raise ReleaseError(
                f"nothing was published, because {file} is missing: run the step that builds it"
            )
    for name, file in images.items():
        run("docker", "load", "--input", file, shows=name)
        run("docker", "push", name)
    run("docker", "buildx", "imagetools", "create", "--tag", release.image, *images)
    run("helm", "push", release.chart, release.charts, *release.plain_http)
    if index:
        upload = ("upload", "--non-interactive", "--disable-progress-bar", "--repository-url", index)
        run(sys.executable, "-m", "twine", *upload, *release.packages)
