"""Turns a static pod manifest into the command line of a member.

There is no container. Instead, each path in a flag is replaced by the place on the host that a container
would see there: in a volume, or else in a scratch folder. A manifest can start nothing but a member, on
loopback, with files in the drill's folder; this guards against slips, not against the folder's owner.
"""

from __future__ import annotations

import ipaddress
import json
import posixpath
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

import yaml

from miniraft.datadir.layout import format_file
from miniraft.server.config.checks import ConfigError
from miniraft.server.config.load import read_command_line
from miniraft.server.config.settings import FLAGS
from miniraft.server.config.values import OUTPUTS, STRINGS, TEXT, URLS
from miniraft.urls import parse_initial_cluster, parse_url

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from miniraft.server.config.load import Settings

MAX_MANIFEST_BYTES = 1 << 16
_PROGRAMS = ("etcd", "/usr/local/bin/etcd", "miniraft")
# The flags with free text that name neither a file nor a host to connect to. Any other is refused.
_HARMLESS = frozenset(
    {
        *("name", "initial-cluster-token", "auto-compaction-mode", "metrics", "logger", "log-format"),
        *("cipher-suites", "tls-min-version", "tls-max-version", "host-whitelist"),
        *("client-cert-allowed-hostname", "peer-cert-allowed-hostname"),
    }
)
_KIND_NAMES = {dict: "a mapping", list: "a list", str: "text"}
_Kind = TypeVar("_Kind", dict[str, Any], list[Any], str)


class ManifestError(Exception):
    """No member can be started from a manifest. The message says what to correct."""


class Mount(NamedTuple):
    """A hostPath volume and where the container sees it."""

    name: str
    inside: PurePosixPath
    host: Path
    must_exist: bool  # otherwise it is created, as a directory


class Pod(NamedTuple):
    """A manifest that can be started."""

    spec: str  # equal for two manifests that mean the same
    arguments: tuple[str, ...]  # with the paths on the host
    mounts: tuple[Mount, ...]
    flags: dict[str, Any]  # the parsed values, with the paths in the container
    host_paths: dict[str, Path]  # for each flag with a path
    unmounted: tuple[str, ...]  # the flags whose paths are in no volume


def read_pod(content: bytes, folder: Path, scratch: Path) -> Pod:
    """Parses a manifest whose volumes must be in `folder`. Raises ManifestError."""
    pod = _parse(content)
    if (pod.get("apiVersion"), pod.get("kind")) != ("v1", "Pod"):
        raise ManifestError("this is no pod: it needs `apiVersion: v1` and `kind: Pod`")
    spec = _get(pod, "spec", dict)
    containers = _items(spec, "containers")
    if len(containers) != 1 or spec.get("initContainers"):
        raise ManifestError("a drill runs pods with one container only, which is etcd")
    if spec.get("hostNetwork") is not True:
        raise ManifestError("without `hostNetwork: true` under `spec`, nothing can reach the member")
    arguments = _arguments(containers[0])
    mounts = tuple(_mounts(spec, containers[0], folder))
    try:
        settings = read_command_line(arguments)
    except ConfigError as error:
        raise ManifestError(f"{error.message} ({error.fix})") from None
    _check_flags(settings)
    flags = settings.values
    flags["data-dir"] = flags.get("data-dir") or f"{flags.get('name', 'default')}.etcd"
    host_paths, unmounted = {}, []
    for name, value in flags.items():
        if _is_path(name) and value:
            inside = _absolute(value)
            if (mount := mount_of(inside, mounts)) is None:
                unmounted.append(name)
            on_host = (
                mount.host / inside.relative_to(mount.inside) if mount else scratch / inside.relative_to("/")
            )
            host_paths[name] = _confined(on_host, folder, f"--{name}={value}")
    # Of two flags with one name, the later counts.
    arguments += [f"--{name}={path}" for name, path in host_paths.items() if str(path) != flags[name]]
    return Pod(_meaning(pod), tuple(arguments), mounts, flags, host_paths, tuple(unmounted))


def mount_of(path: PurePosixPath, mounts: Sequence[Mount]) -> Mount | None:
    """Returns the volume that a container sees at a path."""
    covering = [mount for mount in mounts if path.is_relative_to(mount.inside)]
    return max(covering, key=lambda mount: len(mount.inside.parts), default=None)


def data_inode(pod: Pod) -> int:
    """Returns a number that changes when a pod's data is replaced; 0 until the member has made it its own."""
    try:
        return format_file(pod.host_paths["data-dir"]).stat().st_ino
    except OSError:
        return 0


def _parse(content: bytes) -> dict[str, Any]:
    if len(content) > MAX_MANIFEST_BYTES:
        raise ManifestError(
            f"it has more than {MAX_MANIFEST_BYTES} bytes; keep only manifests in this folder"
        )
    try:
        if any(isinstance(event, yaml.AliasEvent) for event in yaml.parse(content)):
            raise ManifestError(
                "a drill reads no YAML aliases; write the value out"
            )  # they can expand without bound
        pod = yaml.safe_load(content)
    except yaml.MarkedYAMLError as error:
        line = f" in line {error.problem_mark.line + 1}" if error.problem_mark else ""
        raise ManifestError(f"invalid YAML{line}: {error.problem}") from None
    except (yaml.YAMLError, ValueError, RecursionError):
        raise ManifestError("this is not YAML; keep only manifests in this folder") from None
    return pod if isinstance(pod, dict) else {}


def _meaning(pod: dict[str, Any]) -> str:
    try:
        return json.dumps(pod, sort_keys=True, default=str)
    except TypeError:
        raise ManifestError("a key is not text; put it in quotes") from None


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


def _arguments(container: dict[str, Any]) -> list[str]:
    words = _get(container, "command", list) + (
        _get(container, "args", list) if container.get("args") else []
    )
    if not all(isinstance(word, str) and word.isprintable() for word in words):
        raise ManifestError("each item of `command` must be one line of text, such as `- --name=cp1`")
    if not words or words[0] not in _PROGRAMS:
        raise ManifestError("a drill starts nothing but etcd: the first item of `command` must be `etcd`")
    if container.get("env") or container.get("envFrom"):
        raise ManifestError("a drill sets no environment variables; write them as flags in `command`")
    return words[1:]


def _mounts(spec: dict[str, Any], container: dict[str, Any], folder: Path) -> Iterator[Mount]:
    volumes = {_get(volume, "name", str, " of a volume"): volume for volume in _items(spec, "volumes")}
    for mount in _items(container, "volumeMounts"):
        name = _get(mount, "name", str, " of a volume mount")
        if name not in volumes:
            raise ManifestError(f"`volumeMounts` names {name}, but `volumes` has none of that name")
        if mount.get("subPath") or mount.get("readOnly"):
            raise ManifestError(f"a drill has neither `subPath` nor `readOnly`; remove it from {name}")
        host_path = _get(volumes[name], "hostPath", dict, f" of the volume {name}")
        path = _get(host_path, "path", str, f" of the volume {name}")
        if not posixpath.isabs(path):
            raise ManifestError(f"the hostPath {path} must be absolute, as in {folder / path}")
        kind = host_path.get("type") or "DirectoryOrCreate"
        if kind not in ("DirectoryOrCreate", "Directory", "File"):
            raise ManifestError(
                f"the `type` of the volume {name} must be DirectoryOrCreate, Directory or File"
            )
        inside = _absolute(_get(mount, "mountPath", str, f" of the volume mount {name}"))
        host = _confined(Path(path), folder, f"the hostPath {path}")
        yield Mount(name, inside, host, must_exist=kind != "DirectoryOrCreate")


def _absolute(path: str) -> PurePosixPath:
    """Returns a path in a container, whose working directory is its root."""
    return PurePosixPath(posixpath.normpath("/" + path.lstrip("/")))


def _confined(path: Path, folder: Path, what: str) -> Path:
    try:
        resolved = path.resolve()
    except (OSError, RuntimeError) as error:  # a loop of links
        raise ManifestError(f"{what} cannot be followed: {error}") from None
    if folder not in resolved.parents:
        raise ManifestError(f"{what} is outside the drill; use a path below {folder}")
    return resolved


def _is_path(flag: str) -> bool:
    return flag.endswith(("-file", "-dir"))


def _check_flags(settings: Settings) -> None:
    refused = [*settings.retired, *["config-file"] * bool(settings.config_file)]
    for name, value in settings.values.items():
        if FLAGS[name].kind is URLS:
            _check_loopback(name, value)
        elif name == "initial-cluster" and value:
            try:
                _check_loopback(name, [url for urls in parse_initial_cluster(value).values() for url in urls])
            except ValueError as error:
                raise ManifestError(str(error)) from None
        elif FLAGS[name].kind in (TEXT, STRINGS, OUTPUTS) and value != FLAGS[name].default:
            refused += [] if name in _HARMLESS or _is_path(name) else [name]
    if refused:
        raise ManifestError(f"--{refused[0]} cannot be used in a drill; remove it")


def _check_loopback(flag: str, urls: Sequence[str]) -> None:
    for text in urls:
        try:
            url = parse_url(text)
            is_local = not url.path and (
                url.host == "localhost" or ipaddress.ip_address(url.host).is_loopback
            )
        except ValueError:
            is_local = False
        if not is_local:
            raise ManifestError(f"--{flag} has {text}, but a drill stays on this machine; use 127.0.0.1")
