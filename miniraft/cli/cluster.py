"""Connects to the cluster as the global flags say, and converts the client's errors."""

from __future__ import annotations

import copy
import math
import time
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING

from miniraft.cli.endpoints import check_tls_flags, http_context, tls_files, url_of, urls_of
from miniraft.cli.failure import CommandError, server_error
from miniraft.cli.options import DAY_SECONDS
from miniraft.client import Client, EtcdError, OutcomeUnknownError, UnavailableError
from miniraft.client.connection import Login
from miniraft.client.transport.interfaces import ConnectionFailure
from miniraft.client.transport.sockets import SETTINGS, SocketGrpc
from miniraft.common.advice import Advice, Setting
from miniraft.errors import Code, NoLeader

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from google.protobuf.message import Message

    from miniraft.cli.console import Console
    from miniraft.cli.options import Options
    from miniraft.cli.quorum import LostQuorum
    from miniraft.client.connection import Answer, FailedAttempt
    from miniraft.client.rpcs import Rpc
    from miniraft.client.transport.diagnosis import Cause
    from miniraft.client.transport.interfaces import Transport


_SHORTEST_REQUEST_SECONDS = 0.001
_SHORTEST_KEEPALIVE_SECONDS = 10.0  # as in etcdctl: servers close connections with more frequent pings
_KEEPALIVE_TIMEOUT_SECONDS = 20.0  # gRPC's, for a --keepalive-timeout of 0
_COUNT_SECONDS = 2.0  # for each question that counts the members
_QUICK_COUNT_SECONDS = 0.5  # the same, if a member may really hang
_QUIET_RETRY_SECONDS = 2.0  # an ordinary election ends sooner, and needs no notice
_MAY_BE_APPLIED = "The write was sent and may still be applied. Repeating it may apply it twice."


class Cluster:
    """A command's connection to the cluster: sends requests, and turns failures into CommandError."""

    def __init__(
        self,
        client: Client,
        urls: dict[str, str],
        options: Options,
        console: Console,
        *,
        in_this_thread: bool = False,
    ) -> None:
        """Wraps a client. `urls` maps each endpoint as the user wrote it to its URL.

        `in_this_thread`: the members run in this thread too, so that there is no network to diagnose.
        """
        self.client = client
        self.in_this_thread = in_this_thread
        self.sleep: Callable[[float], object] = time.sleep
        self.now: Callable[[], float] = time.perf_counter
        self._urls = urls
        self._options = options
        self._console = console
        self._may_count_members = not in_this_thread

    @property
    def urls(self) -> list[str]:
        """The URLs of the endpoints."""
        return list(self._urls.values())

    def at(self, endpoint: str) -> Cluster:
        """Returns a cluster that sends to one member only."""
        url = self._urls.get(endpoint) or url_of(endpoint, self._options, may_probe=not self.in_this_thread)
        member = Cluster(
            self.client.at(url),
            {endpoint: url},
            self._options,
            self._console,
            in_this_thread=self.in_this_thread,
        )
        member._may_count_members = False  # or a command for each endpoint would repeat the count
        return member

    def with_own_login(self) -> Cluster:
        """Returns a copy that has the present token, but renews it by itself.

        Otherwise all who share a login wait for one renewal, even if that has gone to a learner, which
        refuses it.
        """
        other = copy.copy(self)
        if login := self.client._connection.login:
            other.client = self.client._with(login=Login(login.user, login.password, login.token))
        return other

    def lost_quorum(self, timeout_seconds: float = _COUNT_SECONDS) -> LostQuorum | None:
        """Asks the endpoints why they have no leader. Returns None if they have one, or do not tell."""
        if not self._may_count_members:
            return None
        from miniraft.cli import quorum
        from miniraft.cli.parallel import in_parallel

        client = self.client
        login = client._connection.login
        if login and login.token is None:  # a login needs the quorum that is in doubt
            client = client._with(login=None)
        ask = partial(quorum.ask, client, partial(http_context, self._options), timeout_seconds)
        return quorum.explain(in_parallel(ask, self.urls))

    def send(self, rpc: Rpc[Answer], request: Message, *, limited: bool = True) -> Answer:
        """Sends a request and returns the response. `limited` applies --command-timeout.

        Raises CommandError, which for a failed connection has the cause.
        """
        with self.requesting(limited=limited) as client:
            return client.call(rpc, request)

    def log_in(self, *, wait_for_ready: bool = False) -> None:
        """Gets the token for --user, if there is one, within --command-timeout. Raises CommandError.

        Without `wait_for_ready`, it fails at once if no member listens.
        """
        with self.explaining():
            self.client.within(self._options.start_timeout_seconds, wait_for_ready=wait_for_ready)._log_in()

    def try_all_endpoints(self, rpc: Rpc[Answer], request: Message) -> Answer | None:
        """Returns the response to a read if any endpoint serves it soon, otherwise None. Raises CommandError.

        A request without a timeout would stay with the first member, even if that is paused or partitioned.
        """
        self.log_in()  # with its own timeout, because the server may need seconds to hash the password
        with self.explaining(), suppress(UnavailableError):
            return self.client.within(_QUIET_RETRY_SECONDS, wait_for_ready=False).call(rpc, request)
        return None

    def send_patiently(self, rpc: Rpc[Answer], request: Message) -> Answer:
        """Sends a request and returns the response, retrying while the members are unreachable.

        It says why on the console. For long-running commands. Raises CommandError.
        """
        with self.explaining():
            return self.call_patiently(rpc, request)

    def call_patiently(self, rpc: Rpc[Answer], request: Message) -> Answer:
        """Like `send_patiently`, but leaves refusals and unknown outcomes to the caller, as EtcdError."""
        client = self._reporting_retries(give_up_seconds=math.inf)
        try:
            return client.within(math.inf, wait_for_ready=False).call(rpc, request)
        except UnavailableError as error:
            failure = self._explain(error)
            causes = failure.causes.values() if isinstance(failure, UnreachableError) else ()
            if all(cause.is_permanent for cause in causes):
                raise failure from None
            self._console.error_line(f"{failure.message}; retrying.")
        return client.within(math.inf).call(rpc, request)

    @contextmanager
    def requesting(self, *, limited: bool = True) -> Iterator[Client]:
        """Yields a client for several requests, whose errors become CommandError as in `send`.

        `limited` applies --command-timeout to each request. Otherwise a request that a member has accepted
        may take any time, and `retrying.py` decides how long a refused one is retried.
        """
        timeout_seconds = self._options["command-timeout"] if limited else math.inf
        if timeout_seconds < _SHORTEST_REQUEST_SECONDS:
            advice = Advice(
                "Nothing was sent: ",
                Setting("--command-timeout"),
                " leaves no time. For a long wait, give it as 1h.",
            )
            raise CommandError("context deadline exceeded", notes=(advice,))
        client = self.client
        if not limited:
            self.log_in()
            client = self._reporting_retries(self._options.start_timeout_seconds)
        with self.explaining():
            yield client.within(timeout_seconds, wait_for_ready=False)

    def _reporting_retries(self, give_up_seconds: float) -> Client:
        """Returns a client that says once why it retries.

        Where etcdctl would not keep retrying, its request fails after `give_up_seconds`, but not at its first
        failure: an etcd follower may hold that attempt for 7 s, while a paused leader is being replaced.
        """
        from miniraft.cli.retrying import keeps_retrying

        has_failed = is_reported = False

        def before_retry(attempt: FailedAttempt) -> None:
            nonlocal has_failed, is_reported
            if not attempt.failure.sent:  # a member that can be reached knows more about the cause
                return
            error = UnavailableError(attempt.failure.code, attempt.failure.message)
            is_endless = keeps_retrying(attempt, len(self._urls))
            if has_failed and attempt.elapsed_seconds >= give_up_seconds and not is_endless:
                raise error
            has_failed = True
            if attempt.elapsed_seconds >= _QUIET_RETRY_SECONDS and not is_reported:
                is_reported = True
                self._console.error_line(f"{error.message}; retrying.")
                # A request that gives up has this advice in its error.
                if is_endless and server_error(error).lacks_quorum and (lost := self.lost_quorum()):
                    self._console.error_line("\n".join(f"  {line}" for line in lost))

        return self.client._with(before_retry=before_retry)

    @contextmanager
    def explaining(self) -> Iterator[None]:
        """Converts errors of the client to CommandError, with advice on what to do."""
        try:
            yield
        except EtcdError as error:
            failure = self._explain(error)
            if isinstance(error, OutcomeUnknownError):
                failure.is_outcome_unknown = True
                failure.notes += (_MAY_BE_APPLIED,)
            raise failure from None

    def _explain(self, error: EtcdError) -> CommandError:
        timed_out = error.code is Code.DEADLINE_EXCEEDED
        unanswered = isinstance(error, UnavailableError | OutcomeUnknownError) and (
            timed_out or isinstance(error.__context__, ConnectionFailure)
        )
        if unanswered and not self.in_this_thread:
            was_sent = not isinstance(error.__context__, ConnectionFailure) or error.__context__.sent
            found = _diagnose(self._urls, self._options, timed_out=timed_out, was_sent=was_sent)
            # A member that still waits for its dead leader does not answer a health check either.
            may_wait = timed_out and any(cause.is_silent for cause in found.causes.values())
            count_seconds = _COUNT_SECONDS if found.lacks_quorum else _QUICK_COUNT_SECONDS
            if (found.lacks_quorum or may_wait) and (lost := self.lost_quorum(count_seconds)):
                # Scripts may take etcd's own message as proof that a write was not applied.
                found.message = "no leader" if isinstance(error, OutcomeUnknownError) else NoLeader.message
                found.notes = tuple(lost)
            return found
        failure = server_error(error)
        if failure.lacks_quorum and (lost := self.lost_quorum()):
            failure.notes = tuple(lost)
        return failure


def connect(options: Options, console: Console, prompt: str = "Password: ") -> Cluster:
    """Makes the client for the endpoints; sends nothing yet. Raises CommandError for invalid flags.

    `prompt` is shown if the password has to be asked for.
    """
    check_tls_flags(options)
    urls = urls_of(options, console)
    user, password = "", ""
    if options["user"] and not options["auth-jwt-token"]:
        user, password = credentials(options, console, prompt)
    transport: Transport
    if console.connect is not None:
        transport, runtime = console.connect()
    else:
        transport, runtime = _transport(options), None
    client = Client(
        list(urls.values()),
        # Without a password etcdctl does not log in.
        user=user if password else "",
        password=password,
        token=options["auth-jwt-token"],
        timeout=options.start_timeout_seconds,
        transport=transport,
        runtime=runtime,
    )
    cluster = Cluster(client, urls, options, console, in_this_thread=runtime is not None)
    if runtime is not None:  # its time passes only while it waits
        cluster.sleep = lambda seconds: runtime.run(runtime.event().wait(seconds))
        cluster.now = runtime.now
    return cluster


def _transport(options: Options) -> SocketGrpc:
    """Creates the gRPC transport, with the TLS flags, the connect timeout and any --keepalive-* flags."""
    interval_ms, timeout_ms = SETTINGS.ping_interval_ms, SETTINGS.ping_timeout_ms
    if "keepalive-time" in options.given:
        seconds = options["keepalive-time"]
        interval_ms = round(max(seconds, _SHORTEST_KEEPALIVE_SECONDS) * 1000) if seconds > 0 else 0
    if "keepalive-timeout" in options.given:
        seconds = options["keepalive-timeout"]
        # At least a second, because an idle connection is checked four times within it.
        timeout_ms = round(
            min(max(seconds, 1) if seconds > 0 else _KEEPALIVE_TIMEOUT_SECONDS, DAY_SECONDS) * 1000
        )
    settings = SETTINGS._replace(ping_interval_ms=interval_ms, ping_timeout_ms=timeout_ms)
    return SocketGrpc(tls_files(options), options.connect_timeout_seconds, settings=settings)


def credentials(options: Options, console: Console, prompt: str) -> tuple[str, str]:
    """Returns the name and password of --user, and prompts for the password if it was not given."""
    if options["password"]:
        return options["user"], options["password"]
    name, colon, password = options["user"].partition(":")
    return name, password if colon else console.read_password(prompt)


class UnreachableError(CommandError):
    """No endpoint served a request. `causes` has the cause at each endpoint."""

    def __init__(self, causes: dict[str, Cause]) -> None:
        notes: list[str] = []
        for advice in dict.fromkeys(cause.advice for cause in causes.values()):
            notes += [
                f"{written}: {cause.summary}" for written, cause in causes.items() if cause.advice == advice
            ]
            notes.append("  " + advice)
        if len(causes) == 1:
            ((written, cause),) = causes.items()
            message = f"{written}: {cause.summary}"
            notes = [cause.advice]
        else:
            message = f"none of the {len(causes)} endpoints could serve the request"
        super().__init__(message, notes=tuple(notes))
        self.causes = causes

    @property
    def lacks_quorum(self) -> bool:
        return any(cause.lacks_quorum for cause in self.causes.values())

    @property
    def summary(self) -> str:
        """The cause without the endpoint, for commands that name the endpoint themselves."""
        return next(iter(self.causes.values())).summary if len(self.causes) == 1 else self.message

    def briefly(self) -> tuple[str, tuple[str, ...]]:
        cause, *others = self.causes.values()
        return (cause.brief, ()) if cause.brief and not others else super().briefly()


def _diagnose(urls: dict[str, str], options: Options, *, timed_out: bool, was_sent: bool) -> UnreachableError:
    """Probes every endpoint and returns the error with the causes.

    `urls` maps each endpoint as the user wrote it to its URL. `timed_out`: the request failed by its timeout,
    not by an error. Without `was_sent`, no connection was ready in time.
    """
    from miniraft.cli.parallel import in_parallel
    from miniraft.client.transport.diagnosis import HEALTHY, Cause, find_cause

    probe = partial(
        find_cause,
        files=(options["cacert"], options["cert"], options["key"]),
        verify=not options["insecure-skip-tls-verify"],
        timed_out=timed_out,
        server_name=options.server_name,
    )
    slow = Cause(
        "no answer in time, although the member reports that it is healthy",
        Advice(
            "Raise both ",
            Setting("--dial-timeout"),
            " and ",
            Setting("--command-timeout"),
            ", or try another member.",
        ),
    )
    late = Cause(
        "it did not answer at first, but is healthy now",
        "The member was still starting, or was held up for a moment. Try again.",
    )

    def cause_at(url: str) -> Cause:
        cause = probe(url)
        if cause is not HEALTHY or not timed_out:
            return cause
        if was_sent:
            return slow
        # A starting member answers no connection until it is ready, so the first probe may have waited for
        # that. Only a second one shows whether the timeouts are too short for this member.
        deadline = time.monotonic() + min(options.connect_timeout_seconds, options["command-timeout"])
        return late if probe(url) is HEALTHY and time.monotonic() < deadline else slow

    return UnreachableError(dict(zip(urls, in_parallel(cause_at, urls.values()), strict=True)))
