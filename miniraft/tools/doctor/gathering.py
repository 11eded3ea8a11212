"""Reads the facts about a cluster. All I/O of an examination is here, and none of it writes."""

from __future__ import annotations

import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial
from http import HTTPStatus
from itertools import compress
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from miniraft.cli.parallel import in_parallel
from miniraft.cli.splits import Standpoint, sides_of
from miniraft.client import CompactedError, EtcdError, UnavailableError, rpcs
from miniraft.client import messages as pb
from miniraft.client.transport.endpoints import address, connect, host_and_port, uses_tls
from miniraft.common.gotext import humanize_bytes
from miniraft.common.system import REFUSAL_SECONDS
from miniraft.tools.doctor.facts import (
    LEASES_EXPIRED,
    Answering,
    Facts,
    Failure,
    Hash,
    LeaseSample,
    Look,
    MemberState,
    Seen,
    has_never_joined,
)
from miniraft.tools.doctor.metrics import Metrics
from miniraft.tools.doctor.report import Unchecked

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable, Sequence

    from miniraft.client import Client
    from miniraft.client.transport.certificates import File
    from miniraft.client.transport.diagnosis import Cause
    from miniraft.common.deployment import Deployment

Item = TypeVar("Item")
Result = TypeVar("Result")

MAX_HASHED_BYTES = 100_000_000  # a hash reads the whole database, which a member needs in its page cache
_HASH_TIMEOUT_SECONDS = 300.0
_POLL_SECONDS = 0.25
_MANY_EXPIRIES = 100  # between the two readings; only then is the list of all leases worth its cost
_SAMPLED_LEASES = 20
_BALANCER_QUESTIONS = 12  # even a random choice among three members rarely repeats itself so often
_ANOTHER_MEMBER = (
    "another member answers at its address. If that is a proxy, give the members' own URLs in --endpoints"
)


class Tls(NamedTuple):
    """The client's TLS settings, for the connections that it does not make itself."""

    cacert: File | None = None
    cert: File | None = None
    key: File | None = None
    verify: bool = True
    server_name: str = ""


@dataclass(frozen=True)
class DoctorSettings:
    """The options of an examination."""

    tls: Tls = Tls()  # noqa: RUF009 (a tuple)
    metrics_urls: Sequence[str] = ()  # in any order, for members that serve none at their client URL
    sample_seconds: float = 3.0  # between the two readings
    timeout_seconds: float = 5.0  # for an answer, and for an election or a member to catch up
    hashes: bool | None = None  # whether to compare them; None: if the database is small
    has_network: bool = True  # False for simulated members: no sockets and no threads
    sleep: Callable[[float], object] = time.sleep
    lost: str = ""  # names or IDs of the members whose data is permanently lost, separated by commas
    container: Deployment | None = None  # the one in which doctor runs; it chooses the wording of advice


def gather(client: Client, endpoints: Sequence[str], settings: DoctorSettings) -> Facts:
    """Queries the cluster at `endpoints`, and returns the facts for the checks.

    Raises EtcdError if no endpoint answers and one refuses the user.
    """
    return _Gatherer(client, settings).gather(list(dict.fromkeys(endpoints)))


class _Gatherer:
    def __init__(self, client: Client, settings: DoctorSettings) -> None:
        self._client = client.within(settings.timeout_seconds, wait_for_ready=False)
        self._settings = settings
        self._facts = Facts(
            sample_seconds=settings.sample_seconds,
            lost=settings.lost,
            container=settings.container,
            must_compare_data=bool(settings.hashes),
        )
        self._context = cache(self._make_context)
        self._metrics_urls: dict[str, str] = {}  # by member id
        self._metrics_problems: dict[str, str] = {}  # by URL

    def gather(self, endpoints: list[str]) -> Facts:
        facts = self._facts
        self._log_in()
        answers = self._ask_endpoints(endpoints)
        self._list_members(answers)
        self._ask_other_members(answers)
        self._first_look(answers)
        if facts.answering and not facts.is_backup:
            self._second_look()
            self._find_sides(answers)
            if len(facts.sides) < 2:
                self._sample_leases()
                self._compare_hashes()
        if self._settings.has_network:
            self._try_peer_urls()
            self._each(self._ask_at_peer_url, facts.members)
            self._each(self._try_gateway, facts.answering)
            self._read_certificates()
        self._note_missing_metrics()
        facts.now_unix_seconds = time.time()
        return facts

    def _each(self, work: Callable[[Item], Result], items: Sequence[Item]) -> list[Result]:
        return in_parallel(work, items) if self._settings.has_network else list(map(work, items))

    # Who is there ---------------------------------------------------------------------------
    def _log_in(self) -> None:
        """Sends one request to any member, so that the client logs in at one that is able to."""
        with suppress(EtcdError):
            self._client.call(rpcs.STATUS, pb.StatusRequest())

    def _status(self, url: str) -> pb.StatusResponse | EtcdError:
        try:
            return self._client.at(url).call(rpcs.STATUS, pb.StatusRequest())
        except EtcdError as error:
            return error

    def _ask_endpoints(self, endpoints: list[str]) -> dict[str, pb.StatusResponse | EtcdError]:
        """Returns each endpoint's status or error.

        Of several clusters, only that with the most endpoints is kept.
        """
        answers = dict(zip(endpoints, self._each(self._status, endpoints), strict=True))
        ids = {
            url: answer.header.cluster_id
            for url, answer in answers.items()
            if not isinstance(answer, EtcdError)
        }
        for cluster_id, _ in Counter(ids.values()).most_common():
            self._facts.clusters[cluster_id] = [url for url in ids if ids[url] == cluster_id]
        for answer in () if ids else answers.values():
            if isinstance(answer, EtcdError) and not isinstance(answer, UnavailableError):
                raise answer
        chosen = next(iter(self._facts.clusters), None)
        return {url: answer for url, answer in answers.items() if ids.get(url, chosen) == chosen}

    def _list_members(self, answers: dict[str, pb.StatusResponse | EtcdError]) -> None:
        """Reads the member list from the most up-to-date voter that gives it. That needs no leader."""
        voters = {
            url: (bool(answer.leader), answer.raftAppliedIndex)
            for url, answer in answers.items()
            if not isinstance(answer, EtcdError) and not answer.isLearner
        }
        why = "a learner does not list them; add a voting member to --endpoints"
        for url in sorted(voters, key=voters.__getitem__, reverse=True):
            try:
                listed = self._client.at(url).call(rpcs.MEMBER_LIST, pb.MemberListRequest()).members
            except EtcdError as error:
                why = str(error)
            else:
                self._facts.members = sorted(listed, key=lambda member: member.name)
                return
        if self._facts.clusters:
            self._facts.unchecked.append(Unchecked("The other members", why))

    def _ask_other_members(self, answers: dict[str, pb.StatusResponse | EtcdError]) -> None:
        """Asks at their own client URLs those members that no endpoint reliably leads to."""
        statuses = {url: answer for url, answer in answers.items() if not isinstance(answer, EtcdError)}
        is_balancer = self._each(lambda url: self._is_balancer(url, statuses[url]), list(statuses))
        balancers = list(compress(statuses, is_balancer))
        found = {status.header.member_id for url, status in statuses.items() if url not in balancers}
        missing = [member for member in self._facts.members if member.ID not in found]
        owners = {
            url: member.ID for member in missing for url in _urls(member.clientURLs) if url not in answers
        }
        behind_balancers = {statuses[url].header.member_id for url in balancers}
        for url, answer in zip(owners, self._each(self._status, list(owners)), strict=True):
            # A member that has answered through a balancer is not down, even if this machine cannot reach it.
            if isinstance(answer, EtcdError) and owners[url] in behind_balancers:
                continue
            answers[url] = answer
        for url in balancers:  # a member is examined at the first URL at which it has answered
            answers[url] = answers.pop(url)

    def _is_balancer(self, url: str, first: pb.StatusResponse) -> bool:
        """Whether different members answer at an endpoint, as behind a proxy that balances each request.

        An unlisted URL alone does not show that. It may be a forwarded port, and the only way to its member.
        """
        members = self._facts.members
        if len(members) < 2 or any(url in _urls(member.clientURLs) for member in members):
            return False
        for _ in range(_BALANCER_QUESTIONS):
            status = self._status(url)
            if isinstance(status, EtcdError):
                return False
            if status.header.member_id != first.header.member_id:
                return True
        return False

    def _first_look(self, answers: dict[str, pb.StatusResponse | EtcdError]) -> None:
        """Sorts the answers into answering members and failures, and reads their metrics."""
        facts = self._facts
        statuses: dict[int, tuple[str, pb.StatusResponse]] = {}
        for url, answer in answers.items():
            if not isinstance(answer, EtcdError) and answer.header.cluster_id == next(iter(facts.clusters)):
                statuses.setdefault(answer.header.member_id, (url, answer))
        failed = [
            (url, member.ID)
            for member in facts.members
            if member.ID not in statuses
            for url in _urls(member.clientURLs)
        ]
        listed = {url for url, _ in failed}
        failed += [(url, 0) for url in answers if isinstance(answers[url], EtcdError) and url not in listed]
        facts.failures = self._each(lambda endpoint: self._failure(*endpoint, answers[endpoint[0]]), failed)
        urls = self._settings.metrics_urls
        for url, metrics in zip(urls, self._each(self._scrape, urls), strict=True):
            self._metrics_urls[metrics.label("etcd_server_id", "server_id")] = url
        found = list(statuses.values())
        for (url, status), look in zip(
            found, self._each(lambda endpoint: self._look(*endpoint), found), strict=True
        ):
            facts.answering.append(Answering(url, facts.name_of(status.header.member_id), look, look))
        facts.answering.sort(key=lambda member: member.name)

    def _failure(self, url: str, member_id: int, answer: pb.StatusResponse | EtcdError) -> Failure:
        from miniraft.client.transport.diagnosis import Cause

        if not isinstance(answer, EtcdError):
            if (cluster_id := answer.header.cluster_id) != next(iter(self._facts.clusters)):
                other = Cause(f"a member of another cluster, {cluster_id:x}, answers there", "")
                return Failure(url, other, Metrics(), member_id, cluster_id)
            advice = "Correct its --advertise-client-urls, or give its address in --endpoints."
            return Failure(url, Cause("another member answers there", advice), Metrics(), member_id)
        cause = self._probe(url) if isinstance(answer, UnavailableError) else None
        cause = cause or Cause(answer.message, "Check the member's log.")
        failure = Failure(url, cause, Metrics(), member_id)
        return failure if failure.is_silent else failure._replace(metrics=self._scrape(url))

    def _probe(self, url: str) -> Cause | None:
        from miniraft.client.transport.diagnosis import HEALTHY, find_cause

        tls, timeout = self._settings.tls, self._settings.timeout_seconds
        if not self._settings.has_network:
            return None
        cause = find_cause(url, tls[:3], verify=tls.verify, server_name=tls.server_name, timeout=timeout)
        return None if cause is HEALTHY else cause

    def _try_peer_urls(self) -> None:
        """Notes which peer URLs of running members refuse connections, if a new member has not started.

        A new member needs those URLs to join, and a single member has never used its own.
        """
        members = self._facts.members
        if all(member.name for member in members):
            return

        def is_closed(url: str) -> bool:
            try:
                connect(url, max(self._settings.timeout_seconds, REFUSAL_SECONDS)).close()
            except OSError as error:
                return isinstance(error, ConnectionRefusedError)
            return False

        urls = [url for member in members if self._facts.find(member.ID) for url in _urls(member.peerURLs)]
        closed = zip(urls, self._each(is_closed, urls), strict=True)
        self._facts.closed_peer_urls = [url for url, is_refused in closed if is_refused]

    def _ask_at_peer_url(self, member: pb.Member) -> None:
        from miniraft.cli.liveness import look_for_member

        facts = self._facts
        look_for = partial(look_for_member, timeout_seconds=self._settings.timeout_seconds)
        state = facts.state_of(member)
        if state is MemberState.SILENT or (state is MemberState.DOWN and has_never_joined(member)):
            # A member that waits on an empty directory serves no /members yet. So its peer URLs are asked
            # for /version, as client URLs are.
            facts.peer_answers[member.ID] = look_for(member.peerURLs, ()).sign_of_life
        if facts.lost and facts.state_of(member) in (MemberState.DOWN, MemberState.HIDDEN):
            facts.probed[member.ID] = look_for((), member.peerURLs)
            facts.peer_answers[member.ID] = facts.probed[member.ID].sign_of_life

    # How they are ---------------------------------------------------------------------------
    def _look(self, url: str, status: pb.StatusResponse) -> Look:
        member_id = f"{status.header.member_id:x}"
        metrics = self._scrape(self._metrics_urls.get(member_id, url))
        is_own = metrics.label("etcd_server_id", "server_id") == member_id  # not so behind a proxy
        return Look(status, metrics if is_own else Metrics())

    def _scrape(self, url: str) -> Metrics:
        if not self._settings.has_network:
            self._metrics_problems[url] = "simulated members have none"
        if url in self._metrics_problems:
            return Metrics()
        from miniraft.client.inspection import read_page

        try:
            return Metrics(read_page(url, "/metrics", self._settings.timeout_seconds, self._context))
        except (OSError, ValueError) as error:
            self._metrics_problems[url] = _reason(error)
            return Metrics()

    def _make_context(self) -> ssl.SSLContext:
        from miniraft.client.transport.certificates import make_context

        tls = self._settings.tls
        context = make_context(*tls[:3], verify=tls.verify, server_name=tls.server_name)
        context.set_alpn_protocols(["http/1.1"])
        return context

    def _second_look(self) -> None:
        """Reads each member's status and metrics again, after the sample time.

        A member that is behind, or has no leader, is polled until the timeout.
        """
        facts, settings = self._facts, self._settings
        settings.sleep(settings.sample_seconds)
        waiting = facts.answering
        for polls in range(
            max(round((settings.timeout_seconds - settings.sample_seconds) / _POLL_SECONDS), 1)
        ):
            if polls:
                settings.sleep(_POLL_SECONDS)
            answered = zip(waiting, self._each(self._refresh, waiting), strict=True)
            waiting = [
                member for member, has_answered in answered if has_answered and facts.is_behind(member)
            ]
            if not waiting:
                break
        looks = self._each(lambda member: self._look(member.url, member.status), facts.answering)
        for looked_at, look in zip(facts.answering, looks, strict=True):
            looked_at.last = look

    def _refresh(self, member: Answering) -> bool:
        status = self._status(member.url)
        if isinstance(status, EtcdError) or status.header.member_id != member.id:
            why = str(status) if isinstance(status, EtcdError) else _ANOTHER_MEMBER
            self._facts.unchecked.append(Unchecked(f"{member.name}, at the second reading", why))
            return False
        member.last = member.last._replace(status=status)
        return True

    def _sample_leases(self) -> None:
        leader = self._facts.find(self._facts.leader_id)
        if leader is None or leader.increase(LEASES_EXPIRED) < _MANY_EXPIRIES:
            return
        client = self._client.at(leader.url)
        try:
            leases = client.call(rpcs.LEASE_LEASES, pb.LeaseLeasesRequest()).leases
            step = len(leases) // _SAMPLED_LEASES + 1
            requests = [pb.LeaseTimeToLiveRequest(ID=lease.ID) for lease in leases[::step]]
            ttls_seconds = [client.call(rpcs.LEASE_TIME_TO_LIVE, request).TTL for request in requests]
        except EtcdError as error:
            self._facts.unchecked.append(Unchecked("Whether leases end on time", str(error)))
        else:
            self._facts.leases = LeaseSample(len(leases), ttls_seconds)

    def _note_missing_metrics(self) -> None:
        unchecked = self._facts.unchecked
        for url in self._settings.metrics_urls:
            if url in self._metrics_problems:
                unchecked.append(Unchecked(f"The metrics at {url}", self._metrics_problems[url]))
        if without := [member for member in self._facts.answering if not member.metrics]:
            url = without[0].url
            names = ", ".join(member.name for member in without)
            what = f"Disks, peers, elections, compaction and load of {names}"
            why = self._metrics_problems.get(url, "they are not this member's")
            advice = (
                "; if they are on another port, give --metrics-urls" if self._settings.has_network else ""
            )
            unchecked.append(Unchecked(what, f"no metrics at {url} ({why}){advice}"))

    # Whether they agree ---------------------------------------------------------------------
    def _find_sides(self, answers: dict[str, pb.StatusResponse | EtcdError]) -> None:
        """Groups the endpoints into the sides of a split brain, if there may be one.

        It asks at every URL, because two with the same member id may be different members.
        """
        facts = self._facts
        statuses = {
            url: answer
            for url, answer in answers.items()
            if not isinstance(answer, EtcdError) and answer.header.cluster_id == next(iter(facts.clusters))
        } | {member.url: member.status for member in facts.answering}

        def standpoint(url: str) -> Standpoint | None:
            with suppress(EtcdError):  # a learner does not list the members
                listed = self._client.at(url).call(rpcs.MEMBER_LIST, pb.MemberListRequest())
                if listed.header.member_id == statuses[url].header.member_id:  # not so behind a balancer
                    return Standpoint(url, statuses[url], listed.members)
            return None

        if len({status.leader for status in statuses.values()}) > 1 or len(statuses) > len(facts.answering):
            facts.sides = sides_of(filter(None, self._each(standpoint, list(statuses))))

    def _compare_hashes(self) -> None:
        facts = self._facts
        members = [
            member
            for member in facts.answering
            if not member.status.isLearner and not facts.is_behind(member)
        ]
        if not members[1:]:
            return
        size_bytes = max(member.status.dbSizeInUse for member in members)
        why = ""
        if self._settings.hashes is False:
            why = "turned off"
        elif self._settings.hashes is None and size_bytes > MAX_HASHED_BYTES:
            why = f"each member would read {humanize_bytes(size_bytes)}; give --hashes at a quiet time"
        else:
            try:
                self._hash(members)
            except EtcdError as error:
                why = str(error)
        if why:
            facts.unchecked.append(Unchecked("Whether the members have the same data", why))

    def _hash(self, members: list[Answering]) -> None:
        """Fetches the members' hashes at a common revision, one at a time, so that no majority is busy."""
        revision = min(member.status.header.revision for member in members)
        for hashed in members:
            try:
                hashed.hash = self._hash_of(hashed, revision)
            except CompactedError:
                hashed.hash = self._hash_of(hashed, 0)
        # At a compaction's revision, a member gives the hash from before it, unless it has restarted since.
        compacted = max((member.hash.compact_revision for member in members if member.hash), default=0)
        if compacted != revision:
            return
        for hashed in members:
            if hashed.hash and hashed.hash.compact_revision < compacted:
                hashed.hash = self._hash_of(hashed, 0)

    def _hash_of(self, member: Answering, revision: int) -> Hash | None:
        timeout_seconds = max(self._settings.timeout_seconds, _HASH_TIMEOUT_SECONDS)
        client = self._client.at(member.url).within(timeout_seconds, wait_for_ready=False)
        answer = client.call(rpcs.HASH_KV, pb.HashKVRequest(revision=revision))
        hashed = revision or answer.hash_revision or answer.header.revision
        return (
            Hash(hashed, answer.compact_revision, answer.hash)
            if answer.header.member_id == member.id
            else None
        )

    # Certificates ---------------------------------------------------------------------------
    def _try_gateway(self, member: Answering) -> None:
        """Sends a request to an etcd member's JSON gateway, and notes the error if it fails.

        The gateway is a TLS client of its own member, and only a request shows whether it is accepted.
        """
        if member.is_miniraft or not member.metrics or not member.url.startswith("https:"):
            return
        from miniraft.client.transport.certificates import secure
        from miniraft.common.fetch import Request

        url, timeout_seconds = member.url, self._settings.timeout_seconds
        request = Request("/v3/maintenance/status", "POST", body="{}")
        with suppress(OSError, ValueError), connect(url, timeout_seconds) as connection:  # it may have none
            secured = secure(connection, url, self._context(), timeout_seconds)
            answer = request.send_on(secured, url.partition("://")[2])
            if answer.status == HTTPStatus.SERVICE_UNAVAILABLE:
                member.gateway_error = answer.text

    def _read_certificates(self) -> None:
        facts, tls = self._facts, self._settings.tls
        places = [("server", member.url, member.name) for member in facts.answering]
        places += [
            ("server", failure.url, facts.name_of(failure.member_id) if failure.member_id else "")
            for failure in facts.failures
        ]
        for member in facts.members:
            places += [("peer", url, member.name) for url in _urls(member.peerURLs) if member.name]
        found = self._each(
            lambda target: self._certificate(*target), [place for place in places if uses_tls(place[1])]
        )
        facts.certificates = [result for result in found if isinstance(result, Seen)]
        silent = {facts.name_of(failure.member_id) for failure in facts.failures} | {
            ""
        }  # these have a finding
        facts.unchecked += [
            result[1] for result in found if not isinstance(result, Seen) and result[0] not in silent
        ]
        for role, file in (("client", tls.cert), ("authority", tls.cacert)):
            if file:
                from miniraft.client.inspection import certificates_of_file

                try:
                    for read in certificates_of_file(file):
                        if isinstance(read, ValueError):
                            facts.unchecked.append(Unchecked(f"A certificate in {file}", _reason(read)))
                        else:
                            facts.certificates.append(Seen(role, str(file), read))
                except OSError as error:
                    facts.unchecked.append(Unchecked(f"The certificates in {file}", _reason(error)))

    def _certificate(self, role: str, url: str, name: str) -> Seen | tuple[str, Unchecked]:
        from miniraft.client.inspection import certificate_at

        tls = self._settings.tls
        timeout_seconds = self._settings.timeout_seconds
        try:
            # A peer port may refuse a client's certificate, and its member would log that as a problem.
            certificate = certificate_at(url, timeout_seconds, tls.cert, tls.key, only_looks=role == "peer")
        except (OSError, ValueError) as error:
            return name, Unchecked(f"The {role} certificate of {name} at {url}", _reason(error))
        host = "" if url.startswith("unix") else host_and_port(url)[0]
        if role == "server":
            host = (tls.server_name or host) if tls.verify else ""
        elif certificate.subject == certificate.issuer:  # --peer-auto-tls verifies nothing
            host = ""
        return Seen(role, url, certificate, name, host)


def _urls(listed: Sequence[str]) -> list[str]:
    found = []
    for url in listed:
        with suppress(ValueError):
            found.append(address(url, tls=False))
    return found


def _reason(error: OSError | ValueError) -> str:
    text = getattr(error, "strerror", None) or str(error)
    return text[:1].lower() + text[1:] if text[1:2].islower() else text
