"""`EmbeddedEtcd`, with which a program starts its member and gets a client for it."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from miniraft.client.client import AsyncClient, Client
from miniraft.client.transport.endpoints import Endpoints, host_and_port
from miniraft.common import system
from miniraft.common.version import RELEASE
from miniraft.embed.arguments import members_of, text_of
from miniraft.embed.directory import EmbedError, EmbedSettings, MemberDirectory
from miniraft.embed.members import checked_listen, peer_urls
from miniraft.embed.secret import fingerprint, issue

if TYPE_CHECKING:
    from collections.abc import Mapping

    import typing_extensions

    from miniraft.embed.supervisor import Supervisor

    AnyClient = typing_extensions.TypeVar("AnyClient", bound=Client | AsyncClient, default=Any)
else:
    AnyClient = TypeVar("AnyClient", bound=Client | AsyncClient)  # a default needs Python 3.13

_ALONE = "default"  # the name of a member without others


class EmbeddedEtcd(Generic[AnyClient]):
    """A member of an etcd cluster that runs as long as a process uses it, and a client for it.

        with EmbeddedEtcd("data", name="a", members=members, secret=SECRET) as etcd:
            etcd.client.put("greeting", "hello")

    With `async with`, `client` is an `AsyncClient`. A type checker learns which from `as`, or from
    `EmbeddedEtcd[Client](...)`. Processes that give the same directory share one member.
    """

    def __init__(
        self,
        folder: str | os.PathLike[str],
        *,
        name: str | None = None,
        members: Mapping[str, str] | str | None = None,
        secret: str | bytes | None = None,
        listen: str | None = None,
    ) -> None:
        """Configures a member with its data in `folder`, which is created if missing. Starts nothing yet.

        For a cluster, give all three: `members` has `host:port` for the name of each instance, `name` is this
        one's, and `secret` comes from `new_secret`. Without them the member is alone, and opens no port.
        `members` may be one string, such as `a=10.0.0.1:2380,b=10.0.0.2:2380`. Behind NAT or a published
        port, `listen` has the IP address and port on this machine, such as `0.0.0.0:2380`.

        Raises ValueError.
        """
        self._directory = MemberDirectory(folder)
        self._secret = "" if secret is None else text_of(secret, "secret")
        self._use: _Use | None = None
        self._client: Any = None
        listen = "" if listen is None else text_of(listen, "listen")
        if name is None and members is None and secret is None:
            if listen:
                raise ValueError("a member that is alone opens no port: leave listen= out, or give members=")
            self._settings = EmbedSettings(_ALONE, {}, "", RELEASE)
        elif name is None or members is None or secret is None:
            given = {"name": name, "members": members, "secret": secret}
            missing = next(argument for argument, value in given.items() if value is None)
            raise ValueError(
                f"{missing} is None: give name=, members= and secret= for a cluster, or none of them to run "
                "alone"
            )
        else:
            name = text_of(name, "name")
            urls = peer_urls(name, members_of(members))
            settings = EmbedSettings(name, urls, fingerprint(self._secret), RELEASE)
            self._settings = settings.marked("", listen and checked_listen(listen))

    def __repr__(self) -> str:
        return f"<EmbeddedEtcd {self._settings.name} in {self._directory.root}>"

    @property
    def client(self) -> AnyClient:
        """The client. Threads may share it, and it goes on working in a fork."""
        if self._client is None:
            raise RuntimeError("this EmbeddedEtcd has no client yet: enter it, or call start()")
        return cast("AnyClient", self._client)

    def start(self: EmbeddedEtcd[Client]) -> None:
        """Starts the member unless it runs, and creates `client`. Does not wait for a majority.

        It is for programs that cannot use `with`. The process need not call `stop`. Raises EmbedError.
        """
        self._enter(Client)

    def stop(self: EmbeddedEtcd[Client]) -> None:
        """Closes the client. If no other process uses the member, waits until it has ended."""
        if self._use is not None:
            try:
                self.client.close()
            finally:
                self._leave()

    def __enter__(self: EmbeddedEtcd[Client]) -> EmbeddedEtcd[Client]:
        self.start()
        return self

    def __exit__(self: EmbeddedEtcd[Client], *_: object) -> None:
        self.stop()

    async def __aenter__(self: EmbeddedEtcd[Any]) -> EmbeddedEtcd[AsyncClient]:
        entering = asyncio.ensure_future(asyncio.to_thread(self._enter, AsyncClient))
        try:
            await asyncio.shield(entering)
        except asyncio.CancelledError:  # the thread goes on
            with contextlib.suppress(EmbedError):
                await entering
                await asyncio.to_thread(self._leave)
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            await self._client.close()
        finally:
            await asyncio.to_thread(self._leave)

    def _enter(self, kind: type[Client | AsyncClient]) -> None:
        if system.IS_WINDOWS:
            raise EmbedError(f"EmbeddedEtcd {system.NOT_ON_WINDOWS}")
        if self._use is not None:
            raise RuntimeError("this EmbeddedEtcd is in use already: make another for the same directory")
        directory = self._directory
        try:
            self._use = _Use(directory, self._with_certificates())
        except OSError as error:
            remedy = _remedy(directory, error)
            raise EmbedError(f"cannot run a member in {directory.root} ({error}): {remedy}") from error
        self._client = kind([directory.socket_url])._with(endpoints=self._use)

    def _leave(self) -> None:
        use, self._use = self._use, None
        if use is not None:
            use.end()

    def _with_certificates(self) -> EmbedSettings:
        desired = self._settings
        if not desired.members:
            return desired
        host, _ = host_and_port(desired.members[desired.name])
        return desired._replace(certificates=issue(self._secret, desired.name, host))


def _remedy(directory: MemberDirectory, error: OSError) -> str:
    """Returns what to do about an error. Another directory would start empty, so it must not replace data."""
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return "free some disk space, then start again"
    with contextlib.suppress(OSError):  # a directory that cannot be read may have data
        if not directory.has_data():
            return "choose a directory on a local disk to which this user may write"
    return "correct that, or move the whole directory to a local disk to which this user may write"


class _Use(Endpoints):
    """The client's endpoint list, which also keeps the member running with a `Supervisor` per process.

    A forked child starts its own supervisor at its first request.
    """

    def __init__(self, directory: MemberDirectory, settings: EmbedSettings) -> None:
        """Starts the member unless it runs, waits for it, and supervises it. Raises EmbedError, OSError."""
        from miniraft.embed.supervisor import Supervisor  # needs signals that Windows lacks

        super().__init__([directory.socket_url])
        self._directory = directory
        self._has_ended = False
        first = Supervisor(directory, settings)
        self._new_supervisor = first.for_fork
        self._supervisors: dict[int, Supervisor] = {os.getpid(): first}
        try:
            first.enter()
            first.supervise()
        except BaseException:
            first.leave()
            raise

    @property
    def current(self) -> str:
        if os.getpid() not in self._supervisors and not self._has_ended:
            own = self._new_supervisor()
            if self._supervisors.setdefault(os.getpid(), own) is own:  # or another thread was first
                own.supervise()
        return self.addresses[0]

    def cause(self) -> str:
        own = self._supervisors.get(os.getpid())
        trouble = (own.problem if own else "") or self._directory.read_status().trouble
        return f"; {trouble}" if trouble else ""

    def end(self) -> None:
        self._has_ended = True
        if own := self._supervisors.pop(os.getpid(), None):
            own.leave()
