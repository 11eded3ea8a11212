"""Which failed requests are retried, and which never are."""

import asyncio
import math
import random

import pytest

from miniraft import errors
from miniraft.client import (
    ClosedError,
    EtcdError,
    NoSpaceError,
    NotFoundError,
    OutcomeUnknownError,
    PermissionDeniedError,
    UnauthenticatedError,
    UnavailableError,
    get,
    put,
    rpcs,
    transaction,
)
from miniraft.client import messages as pb
from miniraft.client.retry import Retry, Verdict, judge
from miniraft.client.rpcs import AUTHENTICATE, PUT, RANGE
from miniraft.client.transport.endpoints import Endpoints
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.errors import Code
from tests.client.tap import fail, hang, tapped
from tests.client.virtual import ADDRESSES, client, run, unavailable

REPEAT, LOG_IN, UNKNOWN, REPORT = Verdict.REPEAT, Verdict.LOG_IN, Verdict.OUTCOME_UNKNOWN, Verdict.REPORT


@pytest.mark.parametrize(
    ("failure", "if_repeatable", "otherwise"),
    [
        (unavailable("Connection refused", sent=False), REPEAT, REPEAT),
        (errors.NoLeader, REPEAT, REPEAT),
        (errors.TooManyRequests, REPEAT, REPEAT),
        (errors.LearnerUnsupported, REPEAT, REPEAT),
        (errors.InvalidAuthToken, LOG_IN, LOG_IN),
        (errors.AuthRevisionOld, LOG_IN, LOG_IN),
        (RpcFailure(Code.UNKNOWN, "auth: revision in header is old"), LOG_IN, LOG_IN),  # from etcd 3.4.16
        (errors.UserNameEmpty, LOG_IN, LOG_IN),
        (unavailable("Socket closed"), REPEAT, UNKNOWN),
        (errors.TimedOut, REPEAT, UNKNOWN),
        (errors.TimedOutLeaderFailure, REPEAT, UNKNOWN),
        (errors.ServerStopped, REPEAT, UNKNOWN),
        (errors.LeaderReplaced, REPEAT, UNKNOWN),
        (errors.DeadlineExceeded, REPEAT, UNKNOWN),
        (RpcFailure(Code.UNKNOWN, "context deadline exceeded"), REPEAT, UNKNOWN),  # from etcd 3.4
        (RpcFailure(Code.UNKNOWN, "raft proposal dropped"), REPEAT, REPEAT),
        (errors.NotPrimaryLessor, REPEAT, REPEAT),
        (RpcFailure(Code.UNKNOWN, "raft: stopped"), REPEAT, UNKNOWN),
        (RpcFailure(Code.UNKNOWN, "etcdserver: request cancelled"), REPEAT, UNKNOWN),
        (errors.TransferTimedOut, REPEAT, UNKNOWN),
        (RpcFailure(Code.UNKNOWN, "answered with HTTP status 500 instead of gRPC"), REPEAT, UNKNOWN),
        (RpcFailure(Code.UNKNOWN, "answered with HTTP status 408 instead of gRPC"), REPEAT, UNKNOWN),
        (RpcFailure(Code.RESOURCE_EXHAUSTED, "the other end reset the stream"), REPEAT, UNKNOWN),
        (RpcFailure(Code.UNIMPLEMENTED, "answered with HTTP status 404 instead of gRPC"), REPORT, REPORT),
        (errors.UnhealthyCluster, REPORT, REPORT),
        (errors.Compacted, REPORT, REPORT),
        (errors.NoSpace, REPORT, REPORT),
        (errors.PermissionDenied, REPORT, REPORT),
    ],
    ids=lambda value: getattr(value, "message", None),
)
def test_the_verdict_for_each_failure(failure, if_repeatable, otherwise):
    failure = RpcFailure(failure.code, failure.message, sent=getattr(failure, "sent", True))
    assert judge(failure, repeatable=True, has_password=True) is if_repeatable
    assert judge(failure, repeatable=False, has_password=True) is otherwise


def test_background_work_repeats_after_an_unknown_error_only_what_is_safe_to_repeat():
    options = {"has_password": True, "in_background": True}
    unknown = RpcFailure(Code.UNKNOWN, "something new")
    assert judge(unknown, repeatable=True, **options) is REPEAT
    assert judge(unknown, repeatable=False, **options) is REPORT
    for error in (
        errors.PermissionDenied,
        errors.AuthFailed,
        errors.NoPasswordUser,
        errors.NoSpace,
        errors.Compacted,
        errors.LeaseNotFound,
        errors.UserNotFound,
    ):
        assert judge(RpcFailure(error.code, error.message), repeatable=True, **options) is REPORT


def test_there_is_no_login_without_a_password():
    for error, verdict in ((errors.InvalidAuthToken, REPORT), (errors.AuthRevisionOld, REPEAT)):
        failure = RpcFailure(error.code, error.message)
        assert judge(failure, repeatable=False, has_password=False) is verdict


@pytest.mark.parametrize("error", [errors.PermissionDenied, errors.UserNotFound])
def test_a_refused_user_without_a_token_logs_in_late(error):
    failure = RpcFailure(error.code, error.message)
    assert judge(failure, repeatable=False, has_password=True, had_token=False) is Verdict.LOG_IN_LATE
    assert judge(failure, repeatable=False, has_password=True, had_token=True) is REPORT
    assert judge(failure, repeatable=False, has_password=False, had_token=False) is REPORT


@tapped
async def test_a_refusal_is_reported_without_a_repeat_if_a_late_login_gives_no_token(tap):
    with pytest.raises(NotFoundError):
        await tap.client(user="ann", password="x").auth.delete_user("nobody")
    assert (len(tap.sent(AUTHENTICATE)), len(tap.sent(rpcs.USER_DELETE))) == (2, 1)


class Leaders:
    """The first member refuses connections or hangs, and the second follows."""

    def __init__(self, fault, leader):
        self.fault, self.leader, self.moved_at = fault, leader, None

    async def call(self, endpoint, path, request, metadata, timeout):
        member_id = ADDRESSES.index(endpoint) + 1
        if member_id == 1 and self.fault == "refuses":
            raise unavailable("Connection refused", sent=False)
        if member_id == 1:
            await asyncio.sleep(timeout)
            raise RpcFailure(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")
        if path == rpcs.MOVE_LEADER.path:
            self.moved_at = member_id
            return b""
        return pb.StatusResponse(header={"member_id": member_id}, leader=self.leader).SerializeToString()


@pytest.mark.parametrize("fault", ["refuses", "hangs"])
@pytest.mark.parametrize("seed", range(6))
def test_moving_the_leader_passes_over_an_endpoint_that_is_down(fault, seed):
    async def main(runtime):
        members = Leaders(fault, leader=3)
        await client(members, runtime).cluster.move_leader(2)
        assert members.moved_at == 3
        with pytest.raises(UnavailableError, match=f"is the leader .*{ADDRESSES[0]}"):
            await client(Leaders(fault, leader=1), runtime).cluster.move_leader(2)

    run(main, seed)


def retry(addresses="abc", timeout=9.0, repeatable=True):
    endpoints = Endpoints(addresses)
    options = {"has_password": False, "now": 0.0, "timeout": timeout, "random": lambda: 1.0}
    return endpoints, Retry(endpoints, repeatable=repeatable, **options)


def test_background_work_logs_in_again_and_again_with_backoff():
    options = {"has_password": True, "in_background": True, "random": lambda: 1.0}
    attempts = Retry(Endpoints("a"), repeatable=True, now=0.0, timeout=100.0, **options)
    stale = RpcFailure(errors.InvalidAuthToken.code, errors.InvalidAuthToken.message)
    verdicts = [attempts.failed(stale, "a", 0.0) for _ in range(5)]
    assert verdicts == [(LOG_IN, delay) for delay in (0, 0, 0, 0.05, 0.1)]


def test_every_member_gets_its_share_of_the_time():
    endpoints, attempts = retry()
    assert attempts.attempt_timeout(0.0) == 3.0
    attempts.failed(unavailable(), "a", 3.0)
    assert (endpoints.current, attempts.attempt_timeout(3.0)) == ("b", 3.0)
    attempts.failed(unavailable(), "b", 7.0)
    assert (endpoints.current, attempts.attempt_timeout(7.0)) == ("c", 2.0)


def test_without_hedging_a_slow_member_gets_a_third_of_the_timeout_despite_less_patience():
    options = {"repeatable": True, "has_password": False, "random": lambda: 1.0}
    attempts = Retry(Endpoints("a"), patience=1.0, now=0.0, timeout=9.0, **options)
    assert attempts.attempt_timeout(0.0) == 3.0
    assert attempts.attempt_timeout(0.0, is_hedged=True) == 1.0


def test_the_backoff_stays_at_a_second_in_a_long_outage():
    _, attempts = retry("a")
    delays = [attempts.failed(unavailable(), "a", 0.0)[1] for _ in range(1100)]  # 2**1100 is no float
    assert delays[-1] == 1.0


def test_a_write_gets_the_whole_remaining_timeout():
    assert retry(repeatable=False)[1].attempt_timeout(2.0) == 7.0


def test_the_backoff_grows_after_each_round():
    _, attempts = retry(timeout=100.0)
    delays = [attempts.failed(unavailable(), name, 0.0)[1] for name in "abcabcabcabcabcabcabc"]
    assert [delay for delay in delays if delay] == [0.05, 0.1, 0.2, 0.4, 0.8, 1.0, 1.0]
    assert delays[:3] == [0.0, 0.0, 0.05]


def test_no_leader_is_reported_even_if_a_member_that_is_down_was_tried_last():
    _, attempts = retry("ab", timeout=1.0)
    attempts.failed(unavailable(errors.NoLeader.message), "a", 0.0)
    with pytest.raises(UnavailableError) as error:
        attempts.failed(unavailable("Connection refused", sent=False), "b", 0.99)
    assert error.value.message == errors.NoLeader.message


def test_the_last_error_names_every_member_and_its_failure():
    _, attempts = retry("ab", timeout=1.0)
    attempts.failed(unavailable("Connection refused", sent=False), "a", 0.0)
    with pytest.raises(UnavailableError) as error:
        attempts.failed(unavailable("Socket closed"), "b", 0.99)
    assert str(error.value) == "a: Connection refused; b: Socket closed (gave up after 1 s)"


@pytest.mark.parametrize(("full", "tried"), [("abc", "abc"), ("ac", "abca"), ("b", "abcab")])
def test_a_write_goes_past_members_whose_disk_is_full(full, tried):
    """The others are down."""
    no_space = RpcFailure(Code.RESOURCE_EXHAUSTED, f"{errors.OUT_OF_SPACE}wal: No space left on device")
    endpoints, attempts = retry(repeatable=False)
    for name in tried[:-1]:
        assert endpoints.current == name
        assert attempts.failed(no_space if name in full else unavailable(sent=False), name, 0.0)[0] is REPEAT
    with pytest.raises(NoSpaceError, match="No space left on device"):
        attempts.failed(no_space, endpoints.current, 0.0)


def test_concurrent_failures_switch_the_endpoint_only_once():
    endpoints = Endpoints("abc")
    endpoints.failed("a")
    endpoints.failed("a")
    assert endpoints.current == "b"


class UnreliableCluster:
    """Fails requests at random, before or after applying them."""

    def __init__(self, seed, *, silence=True):
        self.random = random.Random(seed)
        self.behaviours = ["answers", "refuses", "leaderless", "lost before", "lost after"] + [
            "silent"
        ] * silence
        self.applied = 0
        self.requests = []

    async def call(self, endpoint, path, request, metadata, timeout):
        self.requests.append((endpoint, path, metadata))
        await asyncio.sleep(0.01)
        behaviour = self.random.choice(self.behaviours)
        if behaviour == "refuses":
            raise unavailable("Connection refused", sent=False)
        if behaviour == "leaderless":
            raise RpcFailure(errors.NoLeader.code, errors.NoLeader.message)
        if behaviour == "lost before":
            raise unavailable("Socket closed")
        self.applied += 1
        if behaviour == "lost after":
            raise unavailable("Socket closed")
        if behaviour == "silent":
            await asyncio.sleep(timeout)
            raise RpcFailure(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")
        return b""

    async def close(self):
        pass


def test_no_write_is_applied_twice_and_errors_say_whether_it_was():
    seen = set()

    async def main(runtime):
        cluster = UnreliableCluster(seed)
        try:
            await client(cluster, runtime, timeout=0.06).put("key", "value")
            outcome, possible = "done", {1}
        except OutcomeUnknownError:
            outcome, possible = "unknown", {0, 1}
        except UnavailableError:
            outcome, possible = "not done", {0}
        assert cluster.applied in possible, f"{outcome}, applied {cluster.applied} times"
        seen.add((outcome, cluster.applied))

    for seed in range(500):
        run(main, seed)
    assert len(seen) == 4, seen


class LosesFirstAnswer:
    attempts = 0

    async def call(self, *_):
        self.attempts += 1
        raise unavailable() if self.attempts == 1 else RpcFailure(Code.NOT_FOUND, "the second attempt")


def is_repeated(call):
    async def main(runtime):
        with pytest.raises((NotFoundError, OutcomeUnknownError)) as error:
            await call(client(LosesFirstAnswer(), runtime))
        return error.type is NotFoundError

    return run(main, 1)


def test_only_operations_that_write_nothing_are_repeated_unless_declared_idempotent():
    read, write = get("a"), put("a", "1")
    assert is_repeated(lambda user: user.get_range("a"))
    assert is_repeated(lambda user: user.transaction(then=[read], else_=[transaction(then=[read])]))
    assert is_repeated(lambda user: user.idempotent().delete("a"))
    assert not is_repeated(lambda user: user.delete("a"))
    assert not is_repeated(lambda user: user.transaction(then=[read, write], else_=[read]))
    assert not is_repeated(lambda user: user.transaction(then=[read], else_=[write]))
    assert not is_repeated(lambda user: user.transaction(then=[transaction(then=[write])]))


def test_only_rpcs_that_read_or_are_harmless_twice_are_repeated():
    reads = ("Range", "Get", "List", "Status", "Hash", "HashKV", "TimeToLive", "Leases", "/Leader", "Check")
    harmless = ("LeaseGrant", "LeaseRevoke", "LeaseKeepAlive", "Alarm", "Authenticate")
    for rpc in vars(rpcs).values():
        if isinstance(rpc, rpcs.Rpc):
            is_safe = rpc.path.endswith(reads + harmless) and rpc is not rpcs.DELETE_RANGE
            assert is_repeated(lambda user, rpc=rpc: user.call(rpc, pb.StatusRequest())) == is_safe, rpc.path


def test_a_write_that_is_always_refused_is_reported_as_not_applied():
    """The client makes no last attempt that leaves a busy machine too little time to answer."""

    class Leaderless:
        async def call(self, endpoint, path, request, metadata, timeout):
            await asyncio.sleep(min(timeout, 0.1))
            if timeout < 0.1:
                raise RpcFailure(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")
            raise RpcFailure(errors.NoLeader.code, errors.NoLeader.message)

    async def main(runtime):
        with pytest.raises(UnavailableError, match="no leader"):
            await client(Leaderless(), runtime, timeout=3).put("key", "value")

    for seed in range(20):
        run(main, seed)


def test_reads_find_a_member_that_answers():
    async def main(runtime):
        cluster = UnreliableCluster(seed, silence=False)
        assert await client(cluster, runtime, timeout=60).get("key") is None
        assert all(("hasleader", "true") in metadata for _, _, metadata in cluster.requests)

    for seed in range(200):
        run(main, seed)


class AuthCluster:
    """A cluster that requires tokens, and lets them expire after a few uses."""

    def __init__(self, uses=3, password="right"):
        self.uses, self.password = uses, password
        self.left, self.logins, self.reads = 0, 0, 0

    async def call(self, endpoint, path, request, metadata, timeout):
        await asyncio.sleep(0.01)
        if path == AUTHENTICATE.path:
            if pb.AuthenticateRequest.FromString(request).password != self.password:
                raise RpcFailure(errors.AuthFailed.code, errors.AuthFailed.message)
            self.logins, self.left = self.logins + 1, self.uses
            return pb.AuthenticateResponse(token=f"token-{self.logins}").SerializeToString()
        if self.left == 0 or ("token", f"token-{self.logins}") not in metadata:
            raise RpcFailure(errors.InvalidAuthToken.code, errors.InvalidAuthToken.message)
        self.left -= 1
        self.reads += 1
        return b""


def test_an_expired_token_is_renewed_transparently():
    async def main(runtime):
        cluster = AuthCluster()
        user = client(cluster, runtime, user="ann", password="right")
        for _ in range(10):
            await user.put("a", "b")
        assert (cluster.reads, cluster.logins) == (10, 4)

    run(main, 1)


def test_concurrent_requests_log_in_once():
    async def main(runtime):
        cluster = AuthCluster(uses=100)
        user = client(cluster, runtime, user="ann", password="right")
        await asyncio.gather(*(user.get("a") for _ in range(50)))
        assert cluster.logins == 1

    run(main, 1)


def test_a_wrong_password_is_reported():
    async def main(runtime):
        with pytest.raises(UnauthenticatedError, match="invalid user ID or password"):
            await client(AuthCluster(), runtime, user="ann", password="wrong").get("a")

    run(main, 1)


def test_a_token_that_is_never_accepted_is_reported_after_a_few_logins():
    async def main(runtime):
        cluster = AuthCluster(uses=0)
        with pytest.raises(EtcdError, match="invalid auth token"):
            await client(cluster, runtime, user="ann", password="right").get("a")
        assert cluster.logins == 4

    run(main, 1)


def test_a_closed_client_raises():
    async def main(runtime):
        user = client(UnreliableCluster(1), runtime)
        await user.close()
        with pytest.raises(ClosedError):
            await user.get("a")

    run(main, 1)


def test_serializable_reads_do_not_require_a_leader():
    async def main(runtime):
        cluster = UnreliableCluster(1, silence=False)
        await client(cluster, runtime, timeout=60).get("key", serializable=True)
        assert {metadata for _, _, metadata in cluster.requests} == {()}
        assert {path for _, path, _ in cluster.requests} == {RANGE.path}
        assert {endpoint for endpoint, _, _ in cluster.requests} <= set(ADDRESSES)

    run(main, 1)


def test_the_status_and_a_local_member_list_do_not_require_a_leader():
    async def main(runtime):
        cluster = UnreliableCluster(1, silence=False)
        user = client(cluster, runtime, timeout=60)
        await user.call(rpcs.STATUS, pb.StatusRequest())
        await user.call(rpcs.MEMBER_LIST, pb.MemberListRequest(linearizable=False))
        assert {metadata for _, _, metadata in cluster.requests} == {()}

    run(main, 1)


def test_errors_have_the_class_of_their_kind():
    async def main(runtime):
        class DenyingCluster:
            async def call(self, endpoint, path, *_):
                assert path == PUT.path
                raise RpcFailure(Code.PERMISSION_DENIED, "etcdserver: permission denied")

        with pytest.raises(PermissionDeniedError):
            await client(DenyingCluster(), runtime).put("a", "b")

    run(main, 1)


def test_a_permanent_failure_is_reported_once_all_endpoints_have_it():
    permanent = RpcFailure(Code.UNAVAILABLE, "expired", sent=False, is_permanent=True)
    refused = unavailable("Connection refused", sent=False)
    for background in (False, True):
        options = {"repeatable": True, "has_password": False, "now": 0, "timeout": 60}
        attempts = Retry(Endpoints("ab"), in_background=background, random=random.random, **options)
        for name, failure in (("a", permanent), ("b", refused), ("a", refused), ("b", permanent)):
            attempts.failed(failure, name, 0)
        if background:  # a certificate may be renewed meanwhile
            attempts.failed(permanent, "a", 0)
            continue
        with pytest.raises(UnavailableError, match=r"^a: expired; b: expired$"):
            attempts.failed(permanent, "a", 0)


def test_without_wait_for_ready_retries_end_when_no_endpoint_is_reachable():
    """A member that was only slow to connect gets a second chance."""
    endpoints = Endpoints(["a", "b"])
    refused = unavailable("Connection refused", sent=False)
    slow = RpcFailure(Code.DEADLINE_EXCEEDED, "no connection", sent=False)

    def attempts(*failures):
        options = {"repeatable": False, "has_password": False, "now": 0, "timeout": 60}
        retry = Retry(endpoints, wait_for_ready=False, random=random.random, **options)
        for number, failure in enumerate(failures, 1):
            try:
                retry.failed(failure, endpoints.current, 0)
            except UnavailableError:
                return number
        return None

    assert attempts(refused, refused, refused) == 2
    assert attempts(refused, slow, refused, slow, slow) == 4
    assert attempts(refused, RpcFailure(Code.UNAVAILABLE, errors.NoLeader.message), refused, refused) == 4


@pytest.mark.parametrize("patience", [math.inf, 3], ids=["of a request", "of less urgent work"])
def test_background_work_replaces_a_login_that_hangs_by_one_other(patience):
    class Balancer:
        logins = 0

        async def call(self, *_):
            self.logins += 1
            await asyncio.sleep(100 if self.logins == 1 else 0.1)
            return pb.AuthenticateResponse(token="new").SerializeToString()

    async def main(runtime):
        balancer = Balancer()
        foreground = client(balancer, runtime, user="ann", password="x")._connection
        background = foreground._replace(patience=1)
        hanging = asyncio.ensure_future(foreground._replace(patience=patience).token())
        tokens = await asyncio.gather(foreground.token(), *(background.token() for _ in range(5)))
        assert (set(tokens), balancer.logins) == ({"new"}, 2)
        hanging.cancel()

    run(main, 1)


@tapped
async def test_waiting_mirrors_do_not_multiply_a_slow_login(tap, operator):
    async def count_logins(mirror_count):
        async with tap.client(user="ann", password="x") as user:
            mirrors = [await user.mirror("key").__aenter__() for _ in range(mirror_count)]
            await asyncio.sleep(0.5)
            tap.requests.clear()
            tap.on_request = {rpcs.WATCH: fail(errors.InvalidAuthToken), AUTHENTICATE: hang}
            tap.break_streams()
            await asyncio.sleep(19)
            count = len(tap.sent(AUTHENTICATE))
            tap.heal()
            revision = (await operator.put("key", "")).revision
            for mirror in mirrors:
                await mirror.wait_for(revision, timeout=10)
            return count

    assert await count_logins(6) == await count_logins(1) > 1
