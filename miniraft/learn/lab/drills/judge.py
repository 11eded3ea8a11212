"""Inspects a drill's cluster for `miniraft drill check`, and says what is wrong with it."""

from __future__ import annotations

import asyncio
import contextlib
import time
from typing import TYPE_CHECKING

from miniraft.client import Client, prefix, rpcs
from miniraft.client import messages as pb
from miniraft.client.transport.certificates import TlsFiles, make_context
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.errors import EtcdError
from miniraft.learn.lab.drills import control
from miniraft.learn.lab.drills.component_pod import read_static_pod
from miniraft.learn.lab.drills.logs import last_words
from miniraft.learn.lab.drills.pki import server_certificate_problem
from miniraft.learn.lab.drills.pod import ManifestError
from miniraft.learn.lab.drills.site import ETCD
from miniraft.pb.observer_pb2 import ObserveResponse, State
from miniraft.raft.quorum import majority
from miniraft.view.sources.caller import Access, Caller

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence
    from pathlib import Path

    from miniraft.learn.lab.drills.control import ContainerStatus
    from miniraft.learn.lab.drills.pod import Pod
    from miniraft.learn.lab.drills.site import EtcdNode, Site
    from miniraft.learn.lab.drills.stored import Records

WAIT_SECONDS = 60.0  # for what may still come right by itself
_ATTEMPT_SECONDS = 2.0
_PAUSE_SECONDS = 0.2
_QUIET_SECONDS = 3.0


class Unsolved(Exception):
    """The task is not done. The message says what is missing."""


class CannotTell(Unsolved):
    """No fault was found, but what the task asks for could not be checked."""


class NoMajority(Unsolved):
    """Too few of the voting members run."""


class NotYet(Unsolved):
    """Something is missing that may come by itself, such as a leader. `details` says what to do if not."""

    def __init__(self, summary: str, details: str = "") -> None:
        super().__init__(f"{summary}: {details}" if details else summary)
        self.summary = summary


class Judge:
    """Checks the members of a drill, and waits for conditions.

    It has its own copy of the certificates, so it works whatever the learner does to the nodes' files.
    """

    def __init__(self, site: Site, progress: Callable[[str], None]) -> None:
        self._site = site
        self._progress = progress
        self.is_advising = False  # for a check: say at once what it waits for, and what may be done
        self._cover: str | None = None  # see `saying_only`
        self._clients: dict[str, Client] = {}

    def _files(self, node: EtcdNode) -> tuple[Path, Path, Path]:
        pki = self._site.etcd_credentials(node)
        return pki / "ca.crt", pki / "client.crt", pki / "client.key"

    def client(self, node: EtcdNode) -> Client:
        """Returns a client for one member."""
        if node.name not in self._clients:
            cacert, cert, key = self._files(node)
            self._clients[node.name] = Client(
                node.client_url, cacert=cacert, cert=cert, key=key, timeout=WAIT_SECONDS
            )
        return self._clients[node.name]

    def close(self) -> None:
        """Closes all clients opened so far, because a member that is being stopped would wait for them."""
        while self._clients:
            self._clients.popitem()[1].close()

    def wait_for(self, attempt: Callable[[], object], seconds: float = WAIT_SECONDS) -> None:
        """Repeats `attempt` while it raises NotYet, and shows each reason once. Raises Unsolved."""
        began = time.monotonic()
        shown = {""}
        while True:
            try:
                attempt()
            except NotYet as reason:
                waited = time.monotonic() - began
                if waited > seconds:
                    raise
                told = reason if self._cover is None else NotYet(self._cover)
                is_due = (self.is_advising and told is reason) or waited > _QUIET_SECONDS
                if is_due and told.summary not in shown:
                    shown.add(told.summary)
                    text = str(told).rstrip(".") if self.is_advising else told.summary
                    verdict = "no verdict yet: " if self.is_advising else ""
                    self._progress(f"{verdict}{text}; waiting up to {seconds - waited:.0f} s")
                time.sleep(_PAUSE_SECONDS)
            else:
                return

    @contextlib.contextmanager
    def saying_only(self, text: str) -> Iterator[None]:
        """Makes `wait_for` show only `text` while the body runs, as its reasons would reveal the cause."""
        self._cover = text
        try:
            yield
        finally:
            self._cover = None

    @property
    def begin_again(self) -> str:
        """The advice to restart the drill, with the commands, for mistakes that cannot be undone."""
        return f"begin again: miniraft drill stop; miniraft drill start {self._site.drill}"

    def containers(self) -> dict[str, ContainerStatus]:
        """Asks the drill's kubelet for the status of each container, by name."""
        return control.ask(self._site)

    def pod(self, node: EtcdNode, program: str = ETCD) -> Pod:
        """Returns the pod that the kubelet runs on a node. Raises Unsolved if there is none."""
        return self.pod_of(node, self.containers()[node.container(program)], program)

    def pod_of(self, node: EtcdNode, status: ContainerStatus, program: str = ETCD) -> Pod:
        """Returns the pod that belongs to a container's status. Raises Unsolved if there is none."""
        directory = self._site.short(node.manifest.parent)
        if not status.manifest:
            reason = next(iter(status.warnings), f"{directory} has no manifest for it")
            raise Unsolved(f"{program} does not run on {node.name}: {reason}.")
        if status.hidden:
            raise Unsolved(
                f"On {node.name}, {status.manifest} is used in place of {status.hidden}. The kubelet reads "
                f"every file in {directory}, so keep copies elsewhere."
            )
        try:
            content = node.manifest.with_name(status.manifest).read_bytes()
            return read_static_pod(content, self._site, node, program)
        except (OSError, ManifestError):
            raise CannotTell(f"The manifest of {node.name} has just changed; check again.") from None

    def expect_serving(self, nodes: Sequence[EtcdNode]) -> None:
        """Waits until each node's member serves, and checks that a restart would work. Raises Unsolved."""
        before = control.ask(self._site, retry=True)
        for node in nodes:
            self._expect_intact(node, self.pod_of(node, before[node.name]))

        def attempt() -> None:
            containers = self.containers()
            for node in nodes:
                self._expect_running(node, containers[node.name], before[node.name])
            for node in nodes:
                self._expect_answer(node, containers)

        self.wait_for(attempt)

    def _expect_intact(self, node: EtcdNode, pod: Pod) -> None:
        if pod.unmounted:
            flag = pod.unmounted[0]
            effect = (
                "begins with an empty directory inside its container, at every start"
                if flag.endswith("-dir")
                else "does not see that file from inside its container"
            )
            raise Unsolved(
                f"On {node.name}, --{flag}={pod.flags[flag]} is in no volume, so etcd {effect}. The flag "
                "must name a place under a mountPath; that volume's hostPath says where it is on the node."
            )
        if not (pod.flags.get("trusted-ca-file") and pod.flags.get("cert-file")):
            raise Unsolved(f"etcd on {node.name} must keep its --cert-file and --trusted-ca-file.")
        if node.client_url not in pod.flags.get("listen-client-urls", ()):
            raise Unsolved(f"Clients expect {node.name} at {node.client_url}; see --listen-client-urls.")
        file = pod.host_paths["cert-file"]
        if problem := server_certificate_problem(self._site, node, file):
            raise Unsolved(f"The server certificate {self._site.short(file)} {problem}.")

    def _expect_running(self, node: EtcdNode, status: ContainerStatus, before: ContainerStatus) -> None:
        if status.state == control.FAILING or status.exits > before.exits:
            words = last_words(self._site, node.name, of_failure=True)
            raise Unsolved(f"etcd on {node.name} {status.error}" + (f": {words}" if words else "."))

    def _expect_answer(self, node: EtcdNode, containers: Mapping[str, ContainerStatus]) -> None:
        client = self.client(node).within(_ATTEMPT_SECONDS)
        try:
            state = asyncio.run(self._observe(node))
            self._expect_majority(node, state, containers)
            is_learner = any(member.is_learner and member.id == state.member_id for member in state.members)
            client.get("health", serializable=is_learner)
        except (EtcdError, RpcFailure, TimeoutError) as error:
            details = f"{error}. The end of its log: {last_words(self._site, node.name)}"
            raise NotYet(f"etcd on {node.name} does not serve", details) from None

    async def _observe(self, node: EtcdNode) -> State:
        """Returns a member's state from its Observe stream.

        A member that has had no leader since its start answers no other RPC.
        """
        caller = Caller(Access(TlsFiles(self._files(node), make_context)))
        try:
            _, message = await caller.observe(node.client_url)
            return ObserveResponse.FromString(message or b"").state
        finally:
            await caller.close()

    def _expect_majority(
        self, node: EtcdNode, state: State, containers: Mapping[str, ContainerStatus]
    ) -> None:
        voters = [member for member in state.members if not member.is_learner]
        stopped = {
            node.peer_url for node in self._site.nodes if containers[node.name].state == control.ABSENT
        }
        running = sum(stopped.isdisjoint(member.peer_urls) for member in voters)
        if voters and running < majority(len(voters)):
            raise NoMajority(
                f"etcd on {node.name} has no majority, so it accepts no writes: of {len(voters)} voting "
                f"members it needs {majority(len(voters))}, but has only {running} running."
            )

    def members(self, node: EtcdNode) -> list[pb.Member]:
        """Returns the member list as the member on `node` knows it. This needs no quorum."""
        return list(self.client(node).call(rpcs.MEMBER_LIST, pb.MemberListRequest()).members)

    def lost_keys(self, node: EtcdNode) -> list[str]:
        """Returns the keys of `Drill.put_keys` that a member lacks, or has with another value."""
        found = {pair.key: pair.value for pair in self.client(node).get_range(prefix("/registry/"))}
        return self.missing_from(found)

    def missing_from(self, pairs: Mapping[bytes, bytes]) -> list[str]:
        """Returns the keys of `Drill.put_keys` that `pairs` lacks, or has with another value."""
        keys: dict[str, str] = self._site.facts["keys"]
        return [key for key, value in keys.items() if pairs.get(key.encode()) != value.encode()]

    def has_all_keys(self, records: Records) -> bool:
        """Returns whether a file's `records` have all keys of `Drill.put_keys`, with their values."""
        return not self.missing_from({key: record.value for key, record in records.items()})

    def expect_keys(self, node: EtcdNode, advice: str = "") -> None:
        """Raises Unsolved if a member lacks keys of `Drill.put_keys`. `advice` ends the message."""
        if lost := self.lost_keys(node):
            raise Unsolved(
                f"{node.name} lacks {len(lost)} of the cluster's keys, such as {lost[0]}. "
                + (advice or f"If they are gone, {self.begin_again}")
            )
