"""The protocol between a source and the web UI, independent of the transport. Does no I/O.

To the web UI, first `hello` with the whole state, then `news` with each change. Both have `records`
(records.py) and the state of the `writer`. `hello` also has:

source    cluster, compose, view or playground
can       what the source carries out, see `Offer.can`
commands  {command: a shell line with {name}}: what to type, also for commands that are not in `can`
detail    full, or status if the members report only that: then there are no raft, pulse or log records
modules   the URLs of further ES modules
members   [{number, name, url, start}] so far; membership records are the truth from then on
keys      whether the server answers the requests of the view "Keys" (key_routes.py); not in the playground
nowMs     the viewer's clock; `sinceMs`: the records are complete from then on, 0 for all

From the web UI:

/member     {command, member}: kill, stop, pause, resume, restart, add, remove or replace
/partition  {groups: [[names]]}, where members not named form one more group, or {link: [a, b], cut}
/heal       {}
/key        {operation, key, value, member, serializable}: put or get; with {needsLeader: true}, a member
            without a leader refuses it at once
/copy       {key, member}: a get from that member's own data, which leaves no record
/writer     {on, member}: start or stop writing once a second
/sequence   {requests: [{path, body}]}: /member, /partition or /key, one after the other, for a scenario that
            must be faster than an election timeout. Ends at one that is refused. The answer is the last's.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from miniraft.local.state import ClusterError
from miniraft.view.model import partitions, requests
from miniraft.view.model.records import request_record
from miniraft.view.model.requests import ANY, BadRequest, KeyAnswer, LinkChange
from miniraft.view.model.state import partition_words
from miniraft.view.sources.counted_writes import CountedWrites
from miniraft.view.sources.members import Members

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from miniraft.local.partitions import Links
    from miniraft.view.model.records import Record
    from miniraft.view.model.requests import KeyRequest
    from miniraft.view.sources.source import Source


class Session:
    """Builds the web UI's messages and carries out its requests. All browser tabs of a source share one."""

    def __init__(self, source: Source) -> None:
        self.writes = CountedWrites()
        self.posts: dict[str, Callable[[bytes], Awaitable[dict[str, Any]]]] = {
            "/member": self._member,
            "/partition": self._partition,
            "/heal": self._heal,
            "/key": self._key,
            "/copy": self._copy,
            "/writer": self._switch_writer,
            "/sequence": self._sequence,
        } | source.offer.posts
        self._source = source
        self._members = Members(source.view, source.exchange, lambda: source.now_ms() / 1000)

    def abilities(self) -> dict[str, Any]:
        """Returns the fields of `hello` that may change. When they do, the web UI needs a new `hello`."""
        source = self._source
        return {"can": list(source.offer.can), "detail": "full" if source.model.is_detailed else "status"}

    def hello(self) -> dict[str, Any]:
        """Returns the first message for a browser tab, with the whole state."""
        source = self._source
        members = [
            {
                "number": member.number,
                "name": member.name,
                "url": member.client_url,
                "start": source.offer.start_line(member.name) if source.offer.start_line else "",
            }
            for member in source.view().members
        ]
        return {
            "type": "hello",
            "source": source.offer.kind,
            **self.abilities(),
            "commands": source.offer.commands,
            "modules": source.offer.modules,
            "folder": "",
            "arguments": "",
            "etcdctl": "etcdctl-py",
            "members": members,
            "writer": self.writes.state,
            "nowMs": source.now_ms(),
            "sinceMs": source.model.history.since_ms,
            "records": source.model.history.all(),
        } | source.offer.facts

    def news(self, records: list[Record]) -> dict[str, Any]:
        """Returns the `news` message for a browser tab: these new records, and the writer's state."""
        return {"type": "news", "writer": self.writes.state, "records": records}

    async def post(self, path: str, body: bytes) -> dict[str, Any]:
        """Carries out a request of the web UI, and returns the answer. Raises BadRequest, ClusterError."""
        if path not in self.posts:
            raise BadRequest(f"there is no request {path!r}; send one of {', '.join(self.posts)}")
        return await self.posts[path](body)

    async def write(self) -> None:
        """Sends the next put of the web UI's automatic writer, if that is on.

        Call it every PERIOD_SECONDS, without waiting for the previous call.
        """
        request = self.writes.next() if self.writes.is_on else None
        if request is not None:
            await self._ask(request, writer=True)

    async def _member(self, body: bytes) -> dict[str, Any]:
        action = requests.read_action(body)
        return _done(await self._source.execute(action.command, action.member))

    async def _partition(self, body: bytes) -> dict[str, Any]:
        requested, view = requests.read_partition(body), self._source.view()
        if isinstance(requested, LinkChange):
            return _done(
                await cut(self._source, partitions.with_link(view, requested.link, cut=requested.cut))
            )
        return _done(await cut(self._source, partitions.between_groups(view, requested)))

    async def _heal(self, _body: bytes) -> dict[str, Any]:
        return _done(await cut(self._source, frozenset()))

    async def _key(self, body: bytes) -> dict[str, Any]:
        return (await self._ask(requests.read_key_request(body), writer=False))._asdict()

    async def _copy(self, body: bytes) -> dict[str, Any]:
        return (await self._members.ask(requests.read_copy_request(body)))._asdict()

    async def _sequence(self, body: bytes) -> dict[str, Any]:
        answers = [await self.post(path, each) for path, each in requests.read_sequence(body)]
        return answers[-1]

    async def _switch_writer(self, body: bytes) -> dict[str, Any]:
        switch = requests.read_writer_switch(body)
        if switch.member != ANY:
            self._source.view().member(switch.member)
        return _done(self.writes.switch(switch))

    async def _ask(self, request: KeyRequest, *, writer: bool) -> KeyAnswer:
        try:
            answer = await self._members.ask(request)
        except ClusterError as error:
            if not writer:
                raise
            answer = KeyAnswer(False, str(error), request.member, 0)  # its member was removed
        if writer:
            self.writes.answered(answer)
        self._source.model.history.add(request_record(request, answer, self._source.now_ms(), writer=writer))
        return answer


async def carry_out(source: Source, command: str, arguments: str) -> str:
    """Runs a typed command, such as `kill n1` or `partition n1,n2 n3`; returns its result message.

    Raises ClusterError.
    """
    if command == "partition":
        groups = partitions.parse_groups(arguments.split())
        return await cut(source, partitions.between_groups(source.view(), groups))
    return await (cut(source, frozenset()) if command == "heal" else source.execute(command, arguments))


async def cut(source: Source, links: Links) -> str:
    """Cuts these links, restores all others, and returns a description of the sides. Raises ClusterError."""
    await source.cut(links)
    return partition_words(source.view()) or "healed: no link is cut"


def _done(message: str) -> dict[str, Any]:
    return {"ok": True, "message": message}
