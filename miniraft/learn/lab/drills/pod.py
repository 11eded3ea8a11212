"""Turns a static pod manifest into a command line: a member's here, a component's in `component_pod.py`.

There is no container. Instead, each path in a flag is replaced by the place on the host that a container
would see there: in a volume, or else in a scratch directory. A node's file can be named as on the node,
such as /etc/kubernetes/pki/ca.crt, or by its whole path on this machine.

A manifest can start nothing but these programs, on loopback, with files in the drill's directory; this guards
against slips, not against the directory's owner.
"""

from __future__ import annotations

import functools
import json
import posixpath
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from miniraft.common.urls import Reach, parse_initial_cluster, parse_url, reach_of
from miniraft.datadir.layout import format_file
from miniraft.learn.lab.drills.site import ETCD, NODE_DIRECTORIES
from miniraft.server.config.checks import ConfigError
from miniraft.server.config.load import read_command_line
from miniraft.server.config.settings import FLAGS
from miniraft.server.config.values import OUTPUTS, STRINGS, TEXT, URLS
from miniraft.server.config.yaml_file import YamlError, read_document

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping, Sequence

    from miniraft.learn.lab.drills.site import EtcdNode, Site
    from miniraft.server.config.load import FlagValues

MAX_MANIFEST_BYTES = 1 << 16
_MAX_EXPANDED_CHARACTERS = 4 * MAX_MANIFEST_BYTES  # aliases can expand without bound
_PROGRAMS = ("etcd", "/usr/local/bin/etcd", "miniraft")
# The flags with free text that name neither a file nor a host to connect to. Any other is refused.
_HARMLESS = frozenset(
    {
        *("name", "initial-cluster-token", "auto-compaction-mode", "metrics", "logger", "log-format"),
        *("cipher-suites", "tls-min-version", "tls-max-version", "host-whitelist"),
        *("client-cert-allowed-hostname", "peer-cert-allowed-hostname"),
    }
)
_VOLUME_KINDS = ("DirectoryOrCreate", "Directory", "FileOrCreate", "File")
_KIND_NAMES = {dict: "a mapping", list: "a list", str: "text"}
_Kind = TypeVar("_Kind", dict[str, Any], list[Any], str)


class ManifestError(Exception):
    """Nothing can be started from a manifest. The message says what to correct."""


class Mount(NamedTuple):
    """A hostPath volume and where the container sees it."""

    name: str
    inside: PurePosixPath
    host: Path
    kind: str  # the hostPath's `type`


class Pod(NamedTuple):
    """A manifest that can be started."""

    spec: str  # equal for two manifests that mean the same
    arguments: tuple[str, ...]  # with the paths on the host
    mounts: tuple[Mount, ...]
    flags: dict[str, Any]  # the parsed values, with the paths in the container
    host_paths: dict[str, Path]  # for each flag with a path
    unmounted: tuple[str, ...]  # the flags whose paths are in no volume
    links: Mapping[Path, Path] = {}  # to be made in the scratch directory, with their targets
    obstacle: tuple[str, str] | None = None  # why no container can be made: kubectl's word, and a message


class Manifest(NamedTuple):
    """The parts of a parsed manifest that etcd and the Kubernetes components have in common."""

    spec: str
    container: dict[str, Any]
    command: list[str]
    mounts: tuple[Mount, ...]


@functools.lru_cache(maxsize=256)
def program_of(file_name: str, content: bytes | str, components: tuple[str, ...]) -> str:
    """Returns the program that a manifest file describes: one of `components`, or else etcd.

    If the content is invalid, the file's name decides.
    """
    try:
        name = _parse(content)["metadata"]["name"] if isinstance(content, bytes) else None
    except (ManifestError, KeyError, TypeError):
        name = None
    if name == ETCD or name in components:
        return str(name)
    return next((component for component in components if component in file_name), ETCD)


def read_manifest(content: bytes, node: EtcdNode) -> Manifest:
    """Parses a manifest of a node. Raises ManifestError."""
    pod = _parse(content)
    if (pod.get("apiVersion"), pod.get("kind")) != ("v1", "Pod"):
        raise ManifestError("this is no pod: it needs `apiVersion: v1` and `kind: Pod`")
    _get(_get(pod, "metadata", dict), "name", str, " under `metadata`")
    spec = _get(pod, "spec", dict)
    containers = _items(spec, "containers")
    if len(containers) != 1 or spec.get("initContainers"):
        raise ManifestError("a drill runs pods with one container only")
    if spec.get("hostNetwork") is not True:
        raise ManifestError("without `hostNetwork: true` under `spec`, nothing can reach the container")
    command = _command(containers[0])
    meaning = json.dumps(pod, sort_keys=True)
    return Manifest(meaning, containers[0], command, tuple(_mounts(spec, containers[0], node)))


def read_pod(content: bytes, site: Site, node: EtcdNode) -> Pod:
    """Parses etcd's manifest. Raises ManifestError."""
    directory, scratch = site.directory, site.scratch(node.name)
    spec, container, command, mounts = read_manifest(content, node)
    if not command or command[0] not in _PROGRAMS:
        raise ManifestError("this pod starts nothing but etcd: the first item of `command` must be `etcd`")
    for mount in container.get("volumeMounts") or ():
        if mount.get("readOnly"):
            raise ManifestError(f"etcd has no `readOnly` volumes in a drill; remove it from {mount['name']}")
    arguments = command[1:]
    try:
        settings = read_command_line(arguments)
    except ConfigError as error:
        raise ManifestError(f"{error.message} ({error.fix})") from None
    _check_flags(settings, site.ports)
    flags = settings.values
    flags["data-dir"] = flags.get("data-dir") or f"{flags.get('name', 'default')}.etcd"
    host_paths, unmounted = {}, []
    for name, value in flags.items():
        if _is_path(name) and value:
            inside = absolute(value, node)
            if (mount := mount_of(inside, mounts)) is None:
                unmounted.append(name)
            on_host = (
                mount.host / inside.relative_to(mount.inside) if mount else scratch / inside.relative_to("/")
            )
            host_paths[name] = confined(on_host, directory, f"--{name}={value}")
    # Of two flags with one name, the later counts.
    arguments += [f"--{name}={path}" for name, path in host_paths.items() if str(path) != flags[name]]
    return Pod(spec, tuple(arguments), mounts, flags, host_paths, tuple(unmounted))


def mount_of(path: PurePosixPath, mounts: Sequence[Mount]) -> Mount | None:
    """Returns the innermost volume that contains a path in the container, or None."""
    covering = [mount for mount in mounts if path.is_relative_to(mount.inside)]
    return max(covering, key=lambda mount: len(mount.inside.parts), default=None)


def data_inode(pod: Pod) -> int:
    """Returns the inode of the format file in a pod's data directory; 0 if there is none yet.

    It changes when the data directory is replaced.
    """
    try:
        return format_file(pod.host_paths["data-dir"]).stat().st_ino
    except OSError:
        return 0


def _parse(content: bytes) -> dict[str, Any]:
    if len(content) > MAX_MANIFEST_BYTES:
        raise ManifestError(
            f"it has more than {MAX_MANIFEST_BYTES} bytes; keep only manifests in this directory"
        )
    try:
        pod = read_document(content, _MAX_EXPANDED_CHARACTERS)
    except YamlError as error:
        where = f" in line {error.line}" if error.line else ""
        raise ManifestError(f"invalid YAML{where}: {error.problem}; {error.advice}") from None
    return pod if isinstance(pod, dict) else {}


def _get(parent: dict[str, Any], key: str, kind: type[_Kind], where: str = "") -> _Kind:
    value = parent.get(key)
    if not isinstance(value, kind):
        problem = "is missing" if value is None else f"must be {_KIND_NAMES[kind]}"
        raise ManifestError(f"`{key}`{where} {problem}; check its spelling and indentation")
    if kind is str and not str(value).isprintable():
        raise ManifestError(f"`{key}`{where} has a character that cannot be printed; remove it")
    return value


def _items(parent: dict[str, Any], key: str) -> list[dict[str, Any]]:
    items = [] if parent.get(key) is None else _get(parent, key, list)
    if not all(isinstance(item, dict) for item in items):
        raise ManifestError(f"each item of `{key}` must be a mapping; check the indentation")
    return items


def _command(container: dict[str, Any]) -> list[str]:
    words = _get(container, "command", list) + (
        _get(container, "args", list) if container.get("args") else []
    )
    if not all(isinstance(word, str) and word.isprintable() for word in words):
        raise ManifestError("each item of `command` must be one line of text, such as `- --name=cp1`")
    if container.get("env") or container.get("envFrom"):
        raise ManifestError("a drill sets no environment variables; write them as flags in `command`")
    return words


def _mounts(spec: dict[str, Any], container: dict[str, Any], node: EtcdNode) -> Iterator[Mount]:
    volumes = {_get(volume, "name", str, " of a volume"): volume for volume in _items(spec, "volumes")}
    for mount in _items(container, "volumeMounts"):
        name = _get(mount, "name", str, " of a volume mount")
        if name not in volumes:
            raise ManifestError(f"`volumeMounts` names {name}, but `volumes` has none of that name")
        if mount.get("subPath"):
            raise ManifestError(f"a drill has no `subPath`; remove it from {name}")
        host_path = _get(volumes[name], "hostPath", dict, f" of the volume {name}")
        path = _get(host_path, "path", str, f" of the volume {name}")
        if not posixpath.isabs(path):
            raise ManifestError(f"the hostPath {path} must be absolute, as in /var/lib/etcd")
        kind = host_path.get("type") or "DirectoryOrCreate"
        if kind not in _VOLUME_KINDS:
            raise ManifestError(f"the `type` of the volume {name} must be one of {', '.join(_VOLUME_KINDS)}")
        inside = absolute(_get(mount, "mountPath", str, f" of the volume mount {name}"), node)
        yield Mount(name, inside, _on_host(path, node), kind)


def _on_host(host_path: str, node: EtcdNode) -> Path:
    directory, path = node.root.parent, Path(posixpath.normpath(host_path))
    if not path.is_relative_to(directory) and any(map(path.is_relative_to, NODE_DIRECTORIES)):
        path = node.root / path.relative_to("/")
    return confined(path, directory, f"the hostPath {host_path}")


def absolute(path: str, node: EtcdNode) -> PurePosixPath:
    """Returns a path as an absolute one inside the container, whose working directory is its root.

    A leading path of the node's directory on this machine is removed.
    """
    found = PurePosixPath(posixpath.normpath("/" + path.lstrip("/")))
    return "/" / found.relative_to(node.root) if found.is_relative_to(node.root) else found


def confined(path: Path, directory: Path, what: str) -> Path:
    """Returns `path` with symbolic links resolved. Raises ManifestError if that is outside `directory`.

    `what` names the path in the message.
    """
    try:
        resolved = path.resolve()
    except (OSError, RuntimeError) as error:  # a loop of links
        raise ManifestError(f"{what} cannot be followed: {error}") from None
    if directory not in resolved.parents:
        places = ", ".join(NODE_DIRECTORIES)
        raise ManifestError(f"{what} is outside the drill; use a path below {places} or {directory}")
    return resolved


def _is_path(flag: str) -> bool:
    return flag.endswith(("-file", "-dir"))


def _check_flags(settings: FlagValues, ports: Collection[int]) -> None:
    refused = list(settings.retired)
    if settings.config_file:
        refused.append("config-file")
    for name, value in settings.values.items():
        if FLAGS[name].kind is URLS:
            check_loopback(name, value)
        elif name == "initial-cluster" and value:
            try:
                members = parse_initial_cluster(value, allows_unnamed=True)
            except ValueError as error:
                raise ManifestError(str(error)) from None
            check_own(name, [url for urls in members.values() for url in urls], ports)
        elif FLAGS[name].kind in (TEXT, STRINGS, OUTPUTS) and value != FLAGS[name].default:
            refused += [] if name in _HARMLESS or _is_path(name) else [name]
    if refused:
        raise ManifestError(f"--{refused[0]} cannot be used in a drill; remove it")


def check_own(flag: str, urls: Sequence[str], ports: Collection[int]) -> None:
    """Raises ManifestError if one of a flag's URLs may lead to a server that is not the drill's."""
    check_loopback(flag, urls)
    for text in urls:
        if parse_url(text).port not in ports:
            raise ManifestError(
                f"--{flag} has {text}, but that port is not the drill's; see etcd's manifests"
            )


def check_loopback(flag: str, urls: Sequence[str]) -> None:
    """Raises ManifestError if one of a flag's URLs leads to another machine."""
    for text in urls:
        if reach_of(text) is not Reach.LOOPBACK:
            raise ManifestError(f"--{flag} has {text}, but a drill stays on this machine; use 127.0.0.1")
