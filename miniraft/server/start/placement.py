"""How a member comes to belong to a cluster: it bootstraps one, joins one, or resumes with its data.

A process has one `Placement`, chosen by its flags: `by_flags.py` is etcd's way, and `self_heal.py` that of
--self-heal. Both only decide; `bootstrap.py` then writes the data directory.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, NamedTuple

from miniraft.common.advice import Words

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.member.identity.ids import DirectoryIdentity
    from miniraft.member.membership.member_list import MemberInfo
    from miniraft.member.start.bootstrap import FirstState
    from miniraft.server.config.settings import ServerConfig
    from miniraft.server.node import Node
    from miniraft.server.tls.context import TlsOptions
    from miniraft.storage.log.recovery import RecoveredLog
    from miniraft.storage.store import Store


class Bootstrap(NamedTuple):
    """The member is one of the first members of a new cluster."""

    first: FirstState
    identity: DirectoryIdentity


class Join(NamedTuple):
    """The member joins a running cluster, which lists it as `own`."""

    own: MemberInfo
    cluster_id: int
    lineage: int
    members: tuple[MemberInfo, ...]


class DisownedError(Exception):
    """Ends a run, so that the data directory is closed before the next run sets its contents aside."""

    def __init__(self, *, has_data: bool) -> None:
        super().__init__()
        self.has_data = has_data


class Placement(ABC):
    """Decides how a member gets into its cluster. One object serves all runs of the member in a process.

    The methods are in the order in which a run calls them. By default, the optional ones do nothing.
    """

    ignores_flags_at_restart = True  # the --initial-cluster flags
    waits_for_place = False  # without a time limit; it then notes callers, and /livez succeeds meanwhile
    accepts_force_file = False  # see `force.py`
    desired_members = ""  # what it tells a leader that asks: see `DescribeReply`
    words = Words()  # for advice to whoever has set this member up

    @property
    def is_empty(self) -> bool:
        """Whether to tell peers that this member has no log, and waits for a leader to add it."""
        return False

    def note_caller(self, name: str, peer_urls: Sequence[str]) -> None:  # noqa: B027 (optional)
        """Records a peer that has called before this member runs, which shows that a cluster may exist."""

    async def prepare_directory(self) -> None:  # noqa: B027 (optional)
        """Prepares the data directory before each run locks it, for instance by renames. Raises OSError."""

    @abstractmethod
    def begin_run(self, config: ServerConfig, tls: TlsOptions) -> ServerConfig:
        """Begins a run once the ports are open; returns its configuration, possibly adjusted."""

    @abstractmethod
    async def place_empty(self, store: Store) -> Bootstrap | Join:
        """Decides if a member without a log bootstraps or joins. Raises BootstrapError, DisownedError."""

    @abstractmethod
    async def place_restarted(
        self, recovered: RecoveredLog, store: Store, identity: DirectoryIdentity
    ) -> tuple[MemberInfo, ...]:
        """Waits until a member that has a log may resume with it. Raises BootstrapError, DisownedError.

        Returns the member list from a peer if the member has not received one yet, and otherwise nothing.
        """

    async def set_aside(self, *, has_data: bool) -> None:
        """Empties the data directory after a DisownedError, once it is closed. Raises OSError.

        The old contents are kept under another name if `has_data`, and otherwise deleted.
        """
        raise NotImplementedError

    def other_urls(self, members: Sequence[MemberInfo]) -> dict[int, tuple[str, ...]]:  # noqa: ARG002
        """Returns further URLs at which to try members, besides their listed peer URLs, by member id."""
        return {}

    async def watch_over(self, node: Node) -> None:  # noqa: B027 (optional)
        """Does the placement's background work, such as self-healing, until it is cancelled."""

    async def wait_before_serving(self, node: Node) -> None:  # noqa: B027 (optional)
        """Delays the serving of clients by a member that is ready, for instance until it is promoted."""

    def goes_on_after(self, node: Node) -> bool:  # noqa: ARG002 (for other placements)
        """Whether a member that has stopped by itself starts again to rejoin, instead of exiting."""
        return False

    async def leave(self) -> None:  # noqa: B027 (optional)
        """Called after a signal to stop; waits until the cluster can do without this pod."""
