"""Turns the manifest of kube-apiserver, kube-controller-manager or kube-scheduler into its command line.

The flags are left to the program, so that a wrong one has its real effect. Only paths are replaced, as in
`pod.py`, and what would lead away from this machine is refused.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from miniraft.common.system import IS_LINUX
from miniraft.learn.lab.drills.pod import (
    ManifestError,
    Pod,
    absolute,
    check_own,
    confined,
    mount_of,
    read_manifest,
    read_pod,
)
from miniraft.learn.lab.drills.site import API_SERVER, CONTROLLER_MANAGER, ETCD, image_of
from miniraft.local.layout import HOST

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence

    from miniraft.learn.lab.drills.pod import Manifest
    from miniraft.learn.lab.drills.site import EtcdNode, Site

CAN_RESERVE_PORTS = IS_LINUX  # elsewhere, the socket that does so might get the connections
_PATH_FLAG = re.compile(r".*(file|-dir|-path|kubeconfig|-certificate|-client-key|-authority|-manifest)")
# They name other hosts, or files that do.
_REFUSED_FLAG = re.compile(
    r"(.*-)?config(-.*)?|master|(oidc|cloud|peer|pv-recycler)-.*|etcd-servers-overrides|tls-sni-cert-key"
    r"|service-account-signing-endpoint"
)
# Where the programs write unless they are told otherwise
_OWN_DIRECTORIES = {
    API_SERVER: ("cert-dir", "var/run/kubernetes"),
    CONTROLLER_MANAGER: ("flex-volume-plugin-dir", "usr/libexec/kubernetes/kubelet-plugins/volume/exec"),
}
_BALANCER_ADDRESS = re.compile(r"^[ \t]*(?:bind|server[ \t]+\S+)[ \t]+(\S+)", re.MULTILINE)


def read_static_pod(content: bytes, site: Site, node: EtcdNode, program: str) -> Pod:
    """Parses the manifest of etcd or a component. Raises ManifestError."""
    scratch = site.scratch(node.container(program))
    if program == ETCD:
        return read_pod(content, site, node)
    manifest = read_manifest(content, node)
    arguments = []
    flags = {}
    host_paths = {}
    unmounted = []
    links = {}
    if program in _OWN_DIRECTORIES:
        flag, directory = _OWN_DIRECTORIES[program]
        arguments.append(f"--{flag}={scratch / directory}")
    if program == API_SERVER and CAN_RESERVE_PORTS:
        arguments.append("--permit-port-sharing=true")  # with the kubelet, which reserves the port
    for word in _joined(manifest.command[1:]):
        name, _, value = word.removeprefix("--").partition("=")
        name = name.replace("_", "-")  # as Kubernetes reads it
        if _REFUSED_FLAG.fullmatch(name):
            raise ManifestError(f"--{name} cannot be used in a drill; remove it")
        flags[name] = value
        if not (_PATH_FLAG.fullmatch(name) and value not in ("", "-")):
            arguments.append(word)
            continue
        inside = absolute(value, node)
        given = host_paths[name] = scratch / inside.relative_to("/")
        if mount := mount_of(inside, manifest.mounts):
            # Through a link, so that the log has the path in the container
            host = mount.host / inside.relative_to(mount.inside)
            links[given] = host_paths[name] = confined(host, site.directory, word)
        else:
            unmounted.append(name)
        arguments.append(f"--{name}={given}")
    if flags.get("bind-address") != HOST:
        raise ManifestError(f"a drill stays on this machine; use --bind-address={HOST}")
    if servers := flags.get("etcd-servers"):
        urls = [url if "//" in url else f"http://{url}" for url in servers.split(",")]
        check_own("etcd-servers", urls, site.ports)
    obstacle = _obstacle(manifest, program, site.version)
    mounts = manifest.mounts
    return Pod(manifest.spec, tuple(arguments), mounts, flags, host_paths, tuple(unmounted), links, obstacle)


def check_balancer(configuration: str, ports: Collection[int]) -> None:
    """Raises ManifestError if HAProxy would listen or connect elsewhere than on these ports of loopback."""
    for address in _BALANCER_ADDRESS.findall(configuration):
        if not re.fullmatch(rf"({re.escape(HOST)}|localhost)(:\d+)?", address):
            raise ManifestError(f"haproxy.cfg has {address}, but a drill stays on this machine; use {HOST}")
        if (port := address.partition(":")[2]) and port not in map(str, ports):
            raise ManifestError(f"haproxy.cfg has {address}, but that port is not the drill's; see the task")


def _joined(words: Sequence[str]) -> Iterator[str]:
    """Yields the words, with `--flag value` as `--flag=value`."""
    rest = list(words)
    while rest:
        word = rest.pop(0)
        takes_next = word.startswith("--") and "=" not in word and rest and not rest[0].startswith("-")
        yield f"{word}={rest.pop(0)}" if takes_next else word


def _obstacle(manifest: Manifest, program: str, version: str) -> tuple[str, str] | None:
    """Returns the reason and message with which a real runtime would refuse to start the container.

    That is a wrong image or a wrong command. Returns None if both are right.
    """
    image = manifest.container.get("image")
    if image != image_of(program, version):
        return "ImagePullBackOff", f'Failed to pull image "{image}": not found'
    first = manifest.command[0] if manifest.command else ""
    if first not in (program, f"/usr/local/bin/{program}"):
        return "RunContainerError", f'exec: "{first}": executable file not found in $PATH'
    return None
