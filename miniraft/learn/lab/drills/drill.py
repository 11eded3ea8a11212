"""The base class of all drills, with the helpers that prepare a cluster, check it and build the texts.

A cause is one of the faults that a drill can inject. It is chosen at random, and hidden from the learner.
"""

from __future__ import annotations

import contextlib
import hashlib
import importlib
import inspect
import pkgutil
import secrets
import shlex
import shutil
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, ClassVar

from miniraft.learn.lab.drills import control, exercises
from miniraft.learn.lab.drills.judge import Unsolved
from miniraft.learn.lab.drills.kubernetes import DrillKubernetes
from miniraft.learn.lab.drills.site import CONTROLLER_MANAGER, SCHEDULER
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from pathlib import Path

    from miniraft.learn.lab.drills.judge import Judge
    from miniraft.learn.lab.drills.site import EtcdNode, Site

# The first two are the words of the CKA curriculum, v1.32 to v1.35.
TROUBLESHOOTING = "CKA: Troubleshoot cluster components"
AVAILABILITY = "CKA: Implement and configure a highly-available control plane"
BACKUP = "Backup and restore, which the CKA curriculum named until v1.31"
BEYOND = "Not part of the CKA"
TOPICS = (TROUBLESHOOTING, AVAILABILITY, BACKUP, BEYOND)
_MAX_NAMED_FILES = 5
# What a small cluster would keep, in fewer words
_SAMPLE_KEYS = (
    *(f"/registry/namespaces/{name}" for name in ("default", "kube-system", "shop")),
    *(f"/registry/deployments/shop/{name}" for name in ("cart", "payments", "web")),
    *(f"/registry/secrets/shop/{name}" for name in ("database", "tls")),
    "/registry/configmaps/shop/settings",
)


class Drill(ABC):
    """An exercise. Each command makes a new instance, so `prepare` leaves its notes in `site.facts`.

    The texts may be indented as a whole. Their paths are relative to the drill's directory.
    """

    title: ClassVar[str]
    topic: ClassVar[str]  # one of TOPICS
    order: ClassVar[int]  # within the topic, easy ones first
    causes: ClassVar[Sequence[str]] = ()  # one becomes `site.cause`; task and hints are the same for all
    node_count: ClassVar[int] = 1
    etcd_host_count: ClassVar[int] = 0  # of the nodes
    needs_kubernetes: ClassVar[bool] = False
    needs_haproxy: ClassVar[bool] = False

    def __init__(self, site: Site, judge: Judge, progress: Callable[[str], None]) -> None:
        self.site = site
        self.judge = judge
        self.progress = progress
        self.nodes = site.nodes
        self.cp1 = site.nodes[0]
        self.kubernetes = DrillKubernetes(site, judge)

    @abstractmethod
    def prepare(self) -> None:
        """Sets up the cluster that the task describes. The nodes start with only their certificates."""

    def inject_fault(self) -> None:  # noqa: B027 (for drills with causes)
        """Injects the fault `site.cause`, after `prepare`. Its progress messages must not reveal which."""

    def apply_cause(self) -> None:
        """Calls `inject_fault`, then records digests of cp1's files, to detect the learner's changes."""
        with self.judge.saying_only(""):
            self.inject_fault()
        if self.causes:
            self.site.facts["files"] = self._digests()

    @abstractmethod
    def task(self) -> str:
        """Returns the text of the task: what is to be done, without saying how."""

    @abstractmethod
    def hints(self) -> list[str]:
        """Returns hints that give away more and more."""

    @abstractmethod
    def solution(self) -> str:
        """Returns commands that solve the task when pasted into bash or zsh, which takes no comments."""

    @abstractmethod
    def check(self) -> str:
        """Judges the state without changing it. Returns what was achieved, or raises Unsolved.

        It explains the learner's own mistakes. Of `site.cause` it tells only the symptom: see `symptom`.
        """

    # For checks --------------------------------------------------------------------------------
    def symptom(self, text: str) -> Unsolved:
        """Returns the Unsolved error for a cause that the learner has not removed yet.

        `text` must be the same for all causes. The error also names the files that the learner has changed.
        """
        changed = ", ".join(sorted(map(self.site.short, self._changed_files() or ()))[:_MAX_NAMED_FILES])
        own = f" Your changes to {changed} have not removed the cause." if changed else ""
        return Unsolved(f"{text}{own}")

    def expect_controllers_unharmed(self) -> None:
        """Waits for cp1's controller manager and scheduler, but only if the learner has changed their files.

        Otherwise they follow their API server by themselves, which can take most of a minute.
        """
        changed = self._changed_files()
        for program in (CONTROLLER_MANAGER, SCHEDULER):
            files = {self.cp1.manifest_of(program), *self.judge.pod(self.cp1, program).host_paths.values()}
            if changed is None or changed & files:
                self.kubernetes.expect_ready([self.cp1], [program])

    def has_changed(self, file: Path) -> bool:
        """Returns whether the learner is known to have changed a manifest or certificate of cp1."""
        return file in (self._changed_files() or ())

    def _changed_files(self) -> set[Path] | None:
        """Returns cp1's manifests, kubeconfigs and certificates that the learner added, removed or edited.

        Returns None for a drill without causes, which records no digests.
        """
        if "files" not in self.site.facts:
            return None
        differences = self.site.facts["files"].items() ^ self._digests().items()
        return {self.site.directory / name for name, _ in differences}

    def _digests(self) -> dict[str, str]:
        own, digests = self.site.kubernetes, {}
        for pattern in ("*.conf", "manifests/[!.]*", "pki/**/[!.]*"):
            for file in own.directory.glob(pattern):
                with contextlib.suppress(OSError), file.open("rb") as content:
                    digests[self.site.short(file)] = hashlib.file_digest(content, "sha256").hexdigest()
        return digests

    # For preparations --------------------------------------------------------------------------
    def start_cluster(self, members: Sequence[EtcdNode], more_flags: Mapping[str, object] = {}) -> None:
        """Gives each node a manifest, and waits until they serve as one cluster.

        `more_flags` adds or overrides flags of etcd.
        """
        self.progress(f"starting etcd on {', '.join(node.name for node in members)}")
        for node in members:
            self.write_manifest(node.manifest, node, members, more_flags)
        self.judge.expect_serving(members)

    def start_control_plane(self, balancer_url: str = "") -> None:
        """Does on cp1 what `kubeadm init` does, and waits until all its static pods are ready.

        With a `balancer_url`, admin.conf points to the load balancer.
        """
        self.start_cluster([self.cp1])
        self.progress("starting Kubernetes on cp1")
        self.kubernetes.start(self.cp1, balancer_url)

    def edit(self, file: Path, *changes: tuple[str, str]) -> None:
        """Applies (old, new) text replacements to a manifest, and waits until the kubelet has acted on it."""
        text = file.read_text(encoding="utf-8")
        for old, new in changes:
            if old not in text:
                raise ClusterError(f"{file} has changed meanwhile; {self.judge.begin_again}")
            text = text.replace(old, new)
        file.write_text(text, encoding="utf-8")
        control.ask(self.site)

    def write_manifest(
        self, file: Path, node: EtcdNode, members: Sequence[EtcdNode], more_flags: Mapping[str, object] = {}
    ) -> None:
        """Writes etcd's static pod manifest for `node`, in a new cluster of `members`, to `file`."""
        from miniraft.learn.lab.drills.manifest import manifest_text

        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(manifest_text(node, members, more_flags), encoding="utf-8")

    def put_keys(self, names: Sequence[str] = _SAMPLE_KEYS) -> None:
        """Writes keys with random values through cp1, and records them for `Judge.lost_keys`."""
        client = self.judge.client(self.cp1)
        for name in names:
            value = f'{{"name":"{name.rpartition("/")[2]}","uid":"{secrets.token_hex(8)}"}}'
            client.put(name, value)
            self.site.facts.setdefault("keys", {})[name] = value

    def save_snapshot(self, file: Path) -> None:
        """Saves a snapshot of cp1."""
        self.progress("saving a snapshot")
        file.parent.mkdir(parents=True, exist_ok=True)
        with file.open("wb") as saved, self.judge.client(self.cp1).maintenance.snapshot() as chunks:
            saved.writelines(chunks)

    def destroy(self, *nodes: EtcdNode) -> None:
        """Stops the nodes' members and deletes their disks, without removing the members from the cluster."""
        self.progress(f"destroying {', '.join(node.name for node in nodes)}")
        self.judge.close()
        for node in nodes:
            node.manifest.unlink()
        control.ask(self.site)
        for node in nodes:
            shutil.rmtree(node.root)

    # For texts ---------------------------------------------------------------------------------
    def sed(self, file: Path, *changes: tuple[str, str]) -> str:
        """Returns the commands that replace patterns in a file, as one would in an editor.

        `sed -i` differs between systems, and may leave a copy for the kubelet to run.
        """
        scripts = " ".join(f"-e 's|{old}|{new}|'" for old, new in changes)
        short = self.site.short(file)
        return f"sed {scripts} {shlex.quote(short)} > edited\nmv edited {shlex.quote(short)}"

    def exports(self, *nodes: EtcdNode) -> str:
        """Returns the shell command with which etcdctl reaches these members, in one line."""
        pki = self.site.short(nodes[0].pki)
        return (
            f"export ETCDCTL_ENDPOINTS={','.join(node.client_url for node in nodes)} "
            f"ETCDCTL_CACERT={pki}/ca.crt ETCDCTL_CERT={pki}/server.crt ETCDCTL_KEY={pki}/server.key"
        )


def all_drills() -> dict[str, type[Drill]]:
    """Returns the drills by name, in their order."""
    found = {}
    for entry in pkgutil.iter_modules(exercises.__path__):
        module = importlib.import_module(f"{exercises.__name__}.{entry.name}")
        for _, kind in inspect.getmembers(module, inspect.isclass):
            if issubclass(kind, Drill) and kind.__module__ == module.__name__:
                found[entry.name.replace("_", "-")] = kind
    return dict(sorted(found.items(), key=lambda item: (TOPICS.index(item[1].topic), item[1].order)))


def find_drill(name: str) -> type[Drill]:
    """Returns the drill of a name. Raises ClusterError."""
    drills = all_drills()
    if name not in drills:
        raise ClusterError(f"there is no drill {name!r}; use one of {', '.join(drills)}")
    return drills[name]
