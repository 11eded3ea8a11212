"""Tokens from entries not yet applied, password hashing in threads, and parsing of --auth-token."""

import asyncio
import threading

import bcrypt
import pytest

from miniraft.common.tasks import InlineFuture
from miniraft.errors import EtcdError
from miniraft.member.auth import credentials as module
from miniraft.member.auth.authorization import Authorization
from miniraft.member.auth.credentials import Credentials, CredentialSettings
from miniraft.member.auth.jwt_tokens import JwtOptions, JwtTokens
from miniraft.member.auth.users import AuthenticatedUser
from miniraft.member.commands import RequestKind
from miniraft.pb.log_pb2 import AssignToken, ProposalHeader
from miniraft.server.config.tokens import read_token_options
from tests.member.driven import DrivenCluster
from tests.member.harness import TICKS_TO_TIMEOUT, enable_authentication
from tests.support.dict_store import DictStore
from tests.support.memory_service import LoopHost
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import as_asyncio

NO_TOKENS = CredentialSettings(issues_tokens=False, bcrypt_cost=4)


class FakeMember:
    """Credentials over an authorization that has applied up to `index`, and never knows if it is current."""

    def __init__(self, settings=None):
        self.index = 10
        self.authorization = Authorization(DictStore(), 60_000)
        settings = settings or CredentialSettings(bcrypt_cost=4, index_wait_ms=200)
        self.credentials = Credentials(
            settings, self.authorization, lambda: self.index, InlineFuture, LoopHost()
        )


@pytest.fixture
def member():
    return FakeMember()


def run(work):
    """Runs one of the member's coroutines on an event loop and returns its result."""

    async def main():
        return await as_asyncio(work)

    return asyncio.run(main())


def error_message(coroutine):
    with pytest.raises(EtcdError) as caught:
        run(coroutine)
    return caught.value.message


@pytest.mark.real_time
def test_a_known_token_identifies_its_user_at_the_current_auth_revision(member):
    token = member.authorization.tokens.create("a", 5, "ann")
    member.authorization.users.add_role("r")
    assert run(member.credentials.identify(token.encode())) == AuthenticatedUser("ann", 2)


@pytest.mark.real_time
@pytest.mark.parametrize("token", [b"", b"x", b"x.3", b"x.10", b"\xff\xfe", b"x.y"])
def test_a_token_that_no_later_entry_can_create_is_refused_immediately(member, token):
    async def scenario():
        with pytest.raises(EtcdError, match="invalid auth token"):
            member.credentials.identify(token).send(None)  # to wait, it would have to yield

    asyncio.run(scenario())


@pytest.mark.real_time
def test_a_token_from_an_unapplied_entry_waits_for_that_entry(member):
    async def scenario():
        waiting = as_asyncio(member.credentials.identify(b"letters.12"))
        await asyncio.sleep(0.03)
        assert not waiting.done()
        member.authorization.tokens.create("letters", 12, "ann")
        member.index = 12
        return await waiting

    assert asyncio.run(scenario()) == AuthenticatedUser("ann", 1)


def test_a_member_waits_for_a_login_that_it_knows_to_be_committed_but_has_not_applied():
    cluster = DrivenCluster()
    leader = cluster.nodes[0]
    enable_authentication(*cluster.nodes)
    ann = ProposalHeader(username="ann", auth_revision=leader.member.authorization.users.revision)
    leader.hold_log = True
    leader.propose("login", RequestKind.AUTHENTICATE, AssignToken(letters="a"), ann.SerializeToString())
    cluster.pump()
    identified = cluster.run(leader.service.credentials.identify(b"a.%d" % leader.member.raft.committed))
    cluster.release(leader)
    cluster.tick()
    assert identified.result().username == "ann"


@pytest.mark.parametrize("number", [0, 1], ids=["leader", "follower"])
def test_a_current_member_refuses_a_token_from_before_a_restore_without_waiting_for_its_index(number):
    cluster = DrivenCluster()
    identified = cluster.run(cluster.nodes[number].service.credentials.identify(b"letters.99999"))
    cluster.tick(2)
    with pytest.raises(EtcdError, match="etcdserver: invalid auth token"):
        identified.result()


def test_a_member_that_is_cut_off_waits_for_the_entry_of_a_token_until_the_timeout():
    cluster = DrivenCluster()
    cluster.lose = lambda _message: True
    identified = cluster.run(cluster.nodes[1].service.credentials.identify(b"letters.99999"))
    cluster.tick(TICKS_TO_TIMEOUT - 1)
    assert not identified.is_done
    cluster.tick()
    with pytest.raises(EtcdError, match="etcdserver: invalid auth token"):
        identified.result()


@pytest.mark.real_time
def test_passwords_are_hashed_as_etcd_does(member):
    async def scenario():
        hashed = await as_asyncio(member.credentials.hash_password("pä"))
        assert hashed.startswith(b"$2b$04$")
        assert await as_asyncio(member.credentials.is_password("pä", hashed))
        assert not await as_asyncio(member.credentials.is_password("p", hashed))
        assert not await as_asyncio(member.credentials.is_password("", b""))
        assert not await as_asyncio(member.credentials.is_password("p", b"no hash"))
        # Older versions of etcd hashed only the first 72 bytes of a longer password.
        old = bcrypt.hashpw(b"x" * 72, bcrypt.gensalt(4))
        assert await as_asyncio(member.credentials.is_password("x" * 80, old))

    asyncio.run(scenario())
    too_long = "bcrypt: password length exceeds 72 bytes"
    assert error_message(member.credentials.hash_password("x" * 73)) == too_long


@pytest.mark.real_time
def test_hashing_a_password_does_not_block_the_event_loop():
    loop_has_run = threading.Event()
    member = FakeMember(
        CredentialSettings(
            hash_password=lambda *_: b"hashed" if loop_has_run.wait(PATIENCE_SECONDS) else b"alone"
        )
    )

    async def scenario():
        hashing = as_asyncio(member.credentials.hash_password("p"))
        for _ in range(10):
            await asyncio.sleep(0)
        loop_has_run.set()
        return await hashing

    assert asyncio.run(scenario()) == b"hashed"


@pytest.mark.real_time
def test_the_hashing_queue_is_bounded(member, monkeypatch):
    monkeypatch.setattr(module, "_MAX_WAITING", 2)

    async def scenario():
        hashing = [as_asyncio(member.credentials.hash_password("p")) for _ in range(4)]
        return await asyncio.gather(*hashing, return_exceptions=True)

    outcomes = asyncio.run(scenario())
    assert [isinstance(outcome, EtcdError) for outcome in outcomes] == [False, False, True, True]
    assert outcomes[-1].message == "etcdserver: too many requests"
    assert run(member.credentials.hash_password("p" * 72)), "the queue has space again"


def test_tokens_have_sixteen_random_letters(member):
    drawn = {member.credentials.token_letters() for _ in range(100)}
    assert len(drawn) == 100
    assert all(len(letters) == 16 and letters.isascii() and letters.isalpha() for letters in drawn)


def test_login_fails_if_tokens_are_disabled():
    member = FakeMember(NO_TOKENS)
    with pytest.raises(EtcdError, match="authentication failed"):
        member.credentials.signed_token(AuthenticatedUser("ann", 1))


def test_the_auth_token_flag_is_parsed(tmp_path):
    key = tmp_path / "secret"
    key.write_bytes(b"s" * 64)
    assert read_token_options("simple").kind == "simple"
    options = read_token_options(f"jwt,sign-method=HS512,priv-key={key},ttl=1m30s")
    assert (options.kind, options.jwt.method, options.jwt.ttl_seconds) == ("jwt", "HS512", 90.0)
    assert read_token_options(f"jwt,sign-method=HS256,priv-key={key}").jwt.ttl_seconds == 300.0


@pytest.mark.real_time
def test_a_signed_token_keeps_its_auth_revision_and_expires_by_the_wall_clock(monkeypatch):
    member = FakeMember(CredentialSettings(jwt=JwtOptions("HS256", 60.0, private_key=b"secret")))
    credentials = member.credentials
    member.authorization.users.add_user("ann", b"hash", no_password=False)
    token = credentials.signed_token(AuthenticatedUser("ann", 2)).encode()
    member.authorization.users.add_role("r")
    assert run(credentials.identify(token)) == AuthenticatedUser("ann", 2)
    assert credentials.user_of(token) == "ann"
    expiry_seconds = LoopHost().unix_seconds() + 60
    monkeypatch.setattr(LoopHost, "unix_seconds", lambda _host: expiry_seconds)
    assert error_message(credentials.identify(token)) == "etcdserver: invalid auth token"
    assert credentials.user_of(token) == ""


@pytest.mark.real_time
@pytest.mark.parametrize("change", ["password", "user added again", "any, for a token without the claim"])
def test_a_signed_token_ends_with_its_password(change):
    options = JwtOptions("HS256", 60.0, private_key=b"secret")
    member = FakeMember(CredentialSettings(jwt=options))
    users, caller = member.authorization.users, AuthenticatedUser("ann", 2)
    users.add_user("ann", b"old", no_password=False)
    token = member.credentials.signed_token(caller)
    if change == "password":
        users.change_password("ann", b"new")
    elif change == "user added again":
        users.delete_user("ann")
        users.add_user("ann", b"new", no_password=False)
    else:
        token = JwtTokens(options).sign(caller, LoopHost().unix_seconds())
        assert run(member.credentials.identify(token.encode())) == caller
        users.add_role("r")
    assert error_message(member.credentials.identify(token.encode())) == "etcdserver: invalid auth token"
    assert member.credentials.user_of(token.encode()) == ""


@pytest.mark.real_time
@pytest.mark.parametrize("password", ["", "\0", "\0" * 72 + "rest"], ids=["empty", "zero", "zeros"])
def test_the_hash_of_an_empty_password_admits_nobody(member, password):
    stored = bcrypt.hashpw(b"", bcrypt.gensalt(4))
    assert bcrypt.checkpw(password.encode()[:72], stored)
    assert not run(member.credentials.is_password(password, stored))
