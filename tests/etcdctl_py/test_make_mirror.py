"""make-mirror by both programs, between the real etcd and miniraft in every direction."""

import contextlib
import itertools
from functools import partial

import pytest

from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.auth_pb2 import Permission
from tests.conformance.server import Server
from tests.storage.keyspace.helpers import delete_operation, put_operation
from tests.support.certificates import CertificateAuthority
from tests.support.etcdctl import run_ours, run_real, running
from tests.support.member_processes import Processes, initial_cluster
from tests.support.server_under_test import PROGRAMS, Tls, running_server
from tests.support.waiting import until

KINDS = ("etcd", "miniraft")
TOOLS = ("etcdctl", "etcdctl-py")
ALL = {"key": b"\0", "range_end": b"\0"}


class Site:
    """One side of a mirror."""

    def __init__(self, address):
        self.address = address
        self._server = Server(address)
        self.call = self._server.call

    def put(self, **pairs):
        for key, value in pairs.items():
            self.call(rpc.PutRequest(key=key.encode(), value=value.encode()))

    def fill(self, pairs):
        """Replaces all keys with these pairs; returns the revision."""
        self.call(rpc.DeleteRangeRequest(**ALL))
        for key, value in pairs.items():
            self.call(rpc.PutRequest(key=key, value=value))
        return self.call(rpc.RangeRequest(key=b"a")).header.revision

    def pairs(self):
        return {pair.key: pair.value for pair in self.call(rpc.RangeRequest(**ALL)).kvs}

    def revision_of(self, key):
        """The revision in which the key was written last."""
        return self.call(rpc.RangeRequest(key=key)).kvs[0].mod_revision


@pytest.fixture(scope="module")
def sites(tmp_path_factory, other_programs):
    """A source and a destination of each kind."""
    with contextlib.ExitStack() as stack:
        yield {
            (role, kind): Site(
                stack.enter_context(
                    running_server(tmp_path_factory.mktemp(f"{role}-{kind}"), program=PROGRAMS[kind]())
                )
            )
            for role in ("source", "target")
            for kind in KINDS
        }


def mirror(directory, tool, source, target, *flags):
    """Runs the mirror in the background."""
    words = ("--endpoints", source.address, "make-mirror", target.address, *flags)
    return running(directory, *words, real=tool == "etcdctl")


def wait_until_holds(run, place, pairs):
    def holds():
        assert run.process.poll() is None, run.err
        return place.pairs() == pairs

    until(holds)


# What is copied -------------------------------------------------------------------------------
BEFORE = {
    b"m/1": b"one",
    b"m/2": b"two",
    b"m/3": b"",
    b"m/\xff\0": b"\0\xff",
    b"n/1": b"outside",
    b"m": b"too",
}
ALREADY_THERE = {b"copy/m/old": b"stays", b"elsewhere": b"stays", b"m/1": b"of the destination"}
CHANGES = (
    rpc.PutRequest(key=b"m/1", value=b"new"),
    rpc.PutRequest(key=b"n/2", value=b"outside"),
    rpc.TxnRequest(
        success=[put_operation(b"m/4", b"x"), delete_operation(b"m/2"), put_operation(b"m/5", b"y")]
    ),
    rpc.DeleteRangeRequest(key=b"m/3", range_end=b"m/4"),
    rpc.PutRequest(key=b"m/6", value=b"last"),
)
AFTER = {
    b"m/1": b"new",
    b"m/4": b"x",
    b"m/5": b"y",
    b"m/6": b"last",
    b"m/\xff\0": b"\0\xff",
    b"n/1": b"outside",
    b"n/2": b"outside",
    b"m": b"too",
}
FLAGS = {
    "everything": (),
    "a prefix": ("--prefix", "m/"),
    "another prefix": ("--prefix", "m/", "--dest-prefix", "copy/m/"),
    "no prefix": ("--prefix", "m/", "--no-dest-prefix"),
}


def mapped(pairs, mapping):
    """Where pairs of the source are found at the destination."""
    if mapping == "everything":
        return pairs
    new_prefix = {"a prefix": b"m/", "another prefix": b"copy/m/", "no prefix": b""}[mapping]
    return {new_prefix + key[2:]: value for key, value in pairs.items() if key.startswith(b"m/")}


@pytest.mark.parametrize(
    ("tool", "source", "target", "mapping"),
    [
        *((*sides, "another prefix") for sides in itertools.product(TOOLS, KINDS, KINDS)),
        *(
            (*sides, mapping)
            for sides in (("etcdctl", "miniraft", "etcd"), ("etcdctl-py", "etcd", "miniraft"))
            for mapping in ("everything", "a prefix", "no prefix")
        ),
    ],
)
def test_existing_keys_and_changes_are_copied(sites, tmp_path, tool, source, target, mapping):
    source, target = sites["source", source], sites["target", target]
    source.fill(BEFORE)
    target.fill(ALREADY_THERE)
    keeping = ["--keep-extra-keys"] if tool == "etcdctl-py" else []
    with mirror(tmp_path, tool, source, target, *FLAGS[mapping], *keeping) as run:
        wait_until_holds(run, target, ALREADY_THERE | mapped(BEFORE, mapping))
        for change in CHANGES:
            source.call(change)
        wait_until_holds(run, target, ALREADY_THERE | mapped(AFTER, mapping))
    assert source.pairs() == AFTER
    first, second = (target.revision_of(key) for key in mapped({b"m/4": b"", b"m/5": b""}, mapping))
    assert first == second, "a transaction must be mirrored as one transaction"


@pytest.mark.parametrize("tool", TOOLS)
def test_several_pages_are_copied_while_keys_change(sites, tmp_path, tool):
    source, target = sites["source", "miniraft"], sites["target", "miniraft"]
    source.fill({})
    target.fill({})
    # The last key of the first page of 1000 is a prefix of the next key.
    keys = [b"page/%03d" % (number // 2) + b"!" * (number % 2) for number in range(1, 1101)]
    for batch in (keys[start : start + 100] for start in range(0, len(keys), 100)):
        source.call(rpc.TxnRequest(success=[put_operation(key, b"before") for key in batch]))
    with mirror(tmp_path, tool, source, target) as run:
        until(target.pairs)
        for number in range(200):  # some before they are copied, some after
            source.call(rpc.PutRequest(key=keys[number * 11 % 1100], value=b"%d" % number))
            source.call(rpc.DeleteRangeRequest(key=keys[number * 7 % 1100]))
        wait_until_holds(run, target, source.pairs())


@pytest.mark.parametrize(("limit", "transactions"), [("2", [0, 0, 1, 1, 2]), ("0", [0] * 5)])
def test_the_rev_and_max_txn_ops_flags(sites, tmp_path, limit, transactions):
    """Flags of etcdctl since 3.6."""
    source, target = sites["source", "etcd"], sites["target", "miniraft"]
    revision = source.fill({b"m/before": b"not copied", b"m/then": b"copied"})
    target.fill({})
    flags = ("--rev", str(revision), "--max-txn-ops", limit, "--dest-prefix", "copy/", "--prefix", "m/")
    with mirror(tmp_path, "etcdctl-py", source, target, *flags) as run:
        wait_until_holds(run, target, {b"copy/then": b"copied"})
        keys = [b"m/%d" % number for number in range(5)]
        source.call(rpc.TxnRequest(success=[put_operation(key, b"v") for key in keys]))
        wait_until_holds(run, target, {b"copy/then": b"copied"} | {b"copy/" + key[2:]: b"v" for key in keys})
    revisions = [target.revision_of(b"copy/%d" % number) for number in range(5)]
    assert [revision - revisions[0] for revision in revisions] == transactions


@pytest.mark.parametrize("rev", ["0", "1"])
def test_rev_0_or_1_copies_everything(sites, tmp_path, rev):
    source, target = sites["source", "miniraft"], sites["target", "etcd"]
    revision = source.fill({b"m/1": b"1"})
    source.call(rpc.CompactionRequest(revision=revision))
    target.fill({})
    with mirror(tmp_path, "etcdctl-py", source, target, "--rev", rev) as run:
        wait_until_holds(run, target, {b"m/1": b"1"})


# Errors ---------------------------------------------------------------------------------------
@pytest.mark.parametrize("kind", KINDS)
def test_a_compacted_revision_stops_the_mirror(sites, kind):
    source, target = sites["source", kind], sites["target", kind]
    revision = source.fill({b"m/1": b"1", b"m/2": b"2"})
    source.call(rpc.CompactionRequest(revision=revision))
    ours = run_ours("--endpoints", source.address, "make-mirror", target.address, "--rev", "2")
    assert (ours.code, ours.last_error) == (
        1,
        "Error: etcdserver: mvcc: required revision has been compacted",
    )


@pytest.mark.parametrize("kind", KINDS)
def test_an_error_from_the_destination_stops_the_mirror(sites, kind):
    """A key that equals the prefix becomes empty when the prefix is removed."""
    source, target = sites["source", kind], sites["target", kind]
    source.fill({b"m/": b"value"})
    target.fill({})
    words = (
        *("--endpoints", source.address, "make-mirror", target.address),
        *("--prefix", "m/", "--no-dest-prefix"),
    )
    real, ours = run_real(*words), run_ours(*words)
    assert (ours.code, ours.last_error) == (real.code, real.last_error)
    assert ours.code == 1


# TLS and users --------------------------------------------------------------------------------
class SiteWithAuth(Site):
    """A site that requires user names and passwords."""

    def __init__(self, address):
        super().__init__(address)
        for request in (
            rpc.AuthUserAddRequest(name="root", password="secret"),
            rpc.AuthUserGrantRoleRequest(user="root", role="root"),
            rpc.AuthRoleAddRequest(name="mirror"),
            rpc.AuthRoleGrantPermissionRequest(
                name="mirror", perm=Permission(permType=Permission.READWRITE, key=b"m/", range_end=b"m0")
            ),
            rpc.AuthUserAddRequest(name="ann", password="pass:word"),
            rpc.AuthUserGrantRoleRequest(user="ann", role="mirror"),
            rpc.AuthEnableRequest(),
        ):
            self.call(request)
        token = self.call(rpc.AuthenticateRequest(name="root", password="secret")).token
        self.call = lambda request: self._server.call(request, token=token)


@pytest.fixture(scope="module", params=KINDS)
def secured(request, tmp_path_factory, other_programs):
    """Yields a server with mutual TLS, its client's files, and a server of the other kind with users."""
    ca = CertificateAuthority(tmp_path_factory.mktemp("authority"))
    client, server = ca.issue("client"), ca.issue("server")
    other = KINDS[KINDS[0] == request.param]
    with (
        running_server(
            tmp_path_factory.mktemp("tls"),
            tls=Tls(server.cert_file, server.key_file, ca.cert_file),
            program=PROGRAMS[request.param](),
        ) as tls_address,
        running_server(
            tmp_path_factory.mktemp("users"), "--bcrypt-cost", "4", program=PROGRAMS[other]()
        ) as address,
    ):
        files = {"cacert": ca.cert_file, "cert": client.cert_file, "key": client.key_file}
        yield tls_address, files, SiteWithAuth(address)


def with_prefix(prefix, files):
    return [word for name, file in files.items() for word in (f"{prefix}{name}", file)]


@pytest.mark.parametrize("tool", TOOLS)
def test_between_a_server_with_tls_and_one_with_users(secured, tmp_path, tool):
    """Mirrors in both directions."""
    tls_address, files, with_auth = secured
    through_tls = ("--endpoints", f"https://{tls_address}", *with_prefix("--", files))
    real = tool == "etcdctl"
    with_auth.fill({b"m/1": b"there"})
    run_ours(*through_tls, "del", "", "--prefix")
    there = (
        *(
            "--endpoints",
            with_auth.address,
            "--user",
            "ann:pass:word",
            "make-mirror",
            f"https://{tls_address}",
        ),
        *("--prefix", "m/", "--dest-prefix", "there/", "--dest-insecure-transport=false"),
        *with_prefix("--dest-", files),
    )
    back = (
        *(*through_tls, "make-mirror", with_auth.address, "--prefix", "there/", "--dest-prefix", "m/back/"),
        *("--dest-user", "ann", "--dest-password", "pass:word"),
    )
    with running(tmp_path, *there, real=real) as run:
        until(lambda: run_ours(*through_tls, "get", "there/1").out == b"there/1\nthere\n")
        with_auth.call(rpc.PutRequest(key=b"m/2", value=b"changed"))
        until(lambda: run_ours(*through_tls, "get", "there/2").out == b"there/2\nchanged\n")
        assert run.process.poll() is None, run.err
    with running(tmp_path, *back, real=real) as run:
        held = {b"m/1": b"there", b"m/2": b"changed", b"m/back/1": b"there", b"m/back/2": b"changed"}
        wait_until_holds(run, with_auth, held)
        run_ours(*through_tls, "del", "there/1")
        del held[b"m/back/1"]
        wait_until_holds(run, with_auth, held)


@pytest.mark.parametrize(
    ("flags", "code"),
    [
        (("--dest-user", "ann:wrong"), 2),
        (("--dest-user", "nobody", "--dest-password", "pass:word"), 2),
        (("--dest-user", "ann:pass:word", "--dest-prefix", "elsewhere/"), 1),
        ((), 1),
    ],
    ids=["a wrong password", "an unknown user", "a forbidden key", "no user"],
)
def test_a_user_that_may_not_write_to_the_destination(secured, sites, flags, code):
    _, _, with_auth = secured
    source = sites["source", "miniraft"]
    source.fill({b"m/1": b"1"})
    words = ("--endpoints", source.address, "make-mirror", with_auth.address, "--prefix", "m/", *flags)
    real, ours = run_real(*words), run_ours(*words)
    assert (ours.code, ours.last_error) == (real.code, real.last_error)
    assert ours.code == code


# Members that die -----------------------------------------------------------------------------
def succeeds(endpoints, *words):
    """A request sent to a leader that is gone is lost, and the short timeout allows a quick retry."""
    return run_ours("--endpoints", endpoints, *words, "--command-timeout", "500ms").code == 0


@pytest.mark.parametrize("kind", KINDS)
def test_the_mirror_fails_over_to_another_member(sites, tmp_path, kind):
    """Every member is killed once, so each tool loses the one it is connected to."""
    target = sites["target", "miniraft"]
    target.fill({})
    with Processes(tmp_path) as processes, contextlib.ExitStack() as stack:
        members = [processes.new(name) for name in ("m1", "m2", "m3")]
        cluster = initial_cluster(*members)
        for member in members:
            member.launcher, member.program = PROGRAMS[kind](), ()
            member.start(cluster, "new", "--unsafe-no-fsync")
        endpoints = ",".join(member.client for member in members)
        until(partial(succeeds, endpoints, "put", "m/start", "v"))
        runs = [
            stack.enter_context(
                running(
                    tmp_path,
                    *("--endpoints", endpoints, "make-mirror", target.address),
                    *("--prefix", "m/", "--dest-prefix", f"{tool}/"),
                    real=tool == "etcdctl",
                )
            )
            for tool in TOOLS
        ]
        held = {f"{tool}/start".encode(): b"v" for tool in TOOLS}
        until(lambda: target.pairs() == held)
        for number, member in enumerate(members):
            member.kill()
            others = ",".join(other.client for other in members if other is not member)
            until(partial(succeeds, others, "put", f"m/{number}", "v"))
            held |= {f"{tool}/{number}".encode(): b"v" for tool in TOOLS}
            for run in runs:
                wait_until_holds(run, target, held)
            member.start(cluster, "existing", "--unsafe-no-fsync")
            until(partial(succeeds, member.client, "get", "m/start"))
