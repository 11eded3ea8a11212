"""Ordinary mistakes in bootstrap, membership and TLS: what the message names, and what a correction leads to.

test_printed_remedies.py has the remedies for failures, such as a lost data directory.
"""

import re
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from miniraft.certs.directory import CertificateDirectory
from miniraft.certs.make import Member, Request, make
from miniraft.common.advice import split
from miniraft.common.procedures import MISMATCH_RECIPE
from miniraft.member.identity import stop_messages
from miniraft.member.identity.ids import DirectoryIdentity
from miniraft.member.identity.introduction import Difference, Introduction, Record, Verdict, compare
from miniraft.server.config.checks import ConfigError
from miniraft.server.config.load import load
from miniraft.server.peers.handshake import PeerRefusal
from miniraft.tools.migrate.restore import RestoreRequest, restore_snapshot
from tests.e2e.operating import Operator, fix_in_log, last_words, part_of
from tests.support.free_ports import free_port
from tests.support.member_processes import Processes, initial_cluster

NAME, LIST, STATE = "--name", "--initial-cluster", "--initial-cluster-state"
LISTEN, ADVERTISE = "--listen-peer-urls", "--initial-advertise-peer-urls"
LISTEN_CLIENT, ADVERTISE_CLIENT = "--listen-client-urls", "--advertise-client-urls"
CERT, KEY, CA = "--peer-cert-file", "--peer-key-file", "--peer-trusted-ca-file"
IDENTITY = (NAME, LIST, ADVERTISE)

# Mistakes that the flags of one member show ---------------------------------------------------
# These flags are only checked: nothing listens or connects.
RIGHT = {
    NAME: "m3",
    LIST: "m1=https://192.0.2.1:2380,m2=https://192.0.2.2:2380,m3=https://192.0.2.3:2380",
    LISTEN: "https://192.0.2.3:2380",
    ADVERTISE: "https://192.0.2.3:2380",
    LISTEN_CLIENT: "https://192.0.2.3:2379",
    ADVERTISE_CLIENT: "https://192.0.2.3:2379",
    "--cert-file": "tls/m3-server.crt",
    "--key-file": "tls/m3-server.key",
    "--peer-client-cert-auth": "true",
    CERT: "tls/m3-peer.crt",
    KEY: "tls/m3-peer.key",
    CA: "tls/peer-ca.crt",
}
REFUSED, WARNED = "refused", "warned"


def edit(pattern, replacement, *flags):
    return {flag: re.sub(pattern, replacement, RIGHT[flag]) for flag in flags}


def own_host(host, *flags):
    return edit(r"192\.0\.2\.3", host, *flags)


# The changed flags; what the start does; the flags that its message names
IN_FLAGS = {
    "name copied": ({NAME: "m1"}, REFUSED, IDENTITY),
    "name not in the list": ({NAME: "host3"}, REFUSED, IDENTITY),
    "one name for all": (edit(r"m\d", "etcd", NAME, LIST), REFUSED, IDENTITY),
    "name and URL copied": ({NAME: "m1"} | own_host("192.0.2.1", ADVERTISE), REFUSED, (*IDENTITY, LISTEN)),
    "URL copied": (own_host("192.0.2.1", ADVERTISE), REFUSED, IDENTITY),
    "all URLs advertised": ({ADVERTISE: re.sub(r"m\d=", "", RIGHT[LIST])}, REFUSED, IDENTITY),
    "list lacks this member": (edit(",m3=.*", "", LIST), REFUSED, IDENTITY),
    "list has a typo": (own_host("192.0.2.33", LIST), REFUSED, IDENTITY),
    "list has http": (edit("https", "http", LIST), REFUSED, IDENTITY),
    "list has client ports": (edit("2380", "2379", LIST), REFUSED, IDENTITY),
    "client port advertised": (edit("2380", "2379", LIST, ADVERTISE), REFUSED, (LIST, LISTEN, LISTEN_CLIENT)),
    "client port advertised, or forwarded": (
        edit("2380", "2379", LIST, ADVERTISE) | own_host("0.0.0.0", LISTEN_CLIENT),
        WARNED,
        (ADVERTISE, LISTEN, LISTEN_CLIENT),
    ),
    "space in the own URL": (own_host("192.0.2.3 ", LIST, ADVERTISE), REFUSED, (ADVERTISE,)),
    "variable in a peer's URL": (edit(r"192\.0\.2\.1", "${IP}", LIST), REFUSED, (LIST,)),
    "variable with discovery": (
        own_host("${IP}", ADVERTISE) | {LIST: None, "--discovery-srv": "example.test"},
        REFUSED,
        (ADVERTISE,),
    ),
    "http for peers": (edit("https", "http", LIST, LISTEN, ADVERTISE), REFUSED, (LIST, LISTEN, ADVERTISE)),
    "http for clients": (edit("https", "http", LISTEN_CLIENT), WARNED, (LISTEN_CLIENT, ADVERTISE_CLIENT)),
    "no peer certificate": ({CERT: None, KEY: None}, REFUSED, (CERT, KEY)),
    "no peer CA": ({CA: None}, REFUSED, (CA,)),
    "clients' CA for peers": ({CA: "tls/ca.crt"}, WARNED, (CERT, CA)),
    "another member's certificate": (edit("m3", "m1", CERT, KEY), WARNED, (CERT,)),
}
NO_MISTAKES = {
    "published port": {LISTEN: "https://0.0.0.0:12380"},
    "NAT": own_host("10.0.0.3", LISTEN, LISTEN_CLIENT),
    "proxy on the same machine": own_host("127.0.0.1", LISTEN),
    "alone, with an unused peer URL": {LIST: None, ADVERTISE: RIGHT[LISTEN_CLIENT]},
    "space in a socket's path": edit("https://192.0.2.1:2380", "unix:///my sockets/m1", LIST),
    "joining with a stored URL": edit(r"192\.0\.2\.1", "${IP}", LIST) | {STATE: "existing"},
}


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    directory = tmp_path_factory.mktemp("tls")
    members = (Member("m1", ("192.0.2.1",)), Member("m3", ("192.0.2.3",)))
    make(CertificateDirectory(directory), Request(members))
    return directory


@pytest.fixture
def start(certificates, tmp_path, monkeypatch):
    """Returns a function that checks changed flags, and returns the outcome and the message."""
    monkeypatch.chdir(tmp_path)
    shutil.copytree(certificates, "tls")

    def check(changes):
        try:
            loaded = load([f"{flag}={value}" for flag, value in (RIGHT | changes).items() if value], {})
        except ConfigError as error:
            return REFUSED, error.message, error.fix
        return next(((WARNED, warning.message, warning.fields["fix"]) for warning in loaded.warnings), None)

    return check


@pytest.mark.real_time
@pytest.mark.parametrize(("changes", "expected", "named"), IN_FLAGS.values(), ids=list(IN_FLAGS))
def test_a_mistake_in_the_flags_is_named_and_no_value_is_dictated(start, changes, expected, named):
    outcome, message, fix = start(changes)
    assert outcome == expected
    assert set(named) <= set(re.findall(r"--[a-z-]+", f"{message} {fix}"))
    for flag, value in re.findall(r"(--[a-z-]+)=(\S*\w)", fix):
        assert value == (RIGHT | changes)[flag]
    assert not re.search(r"miniraft certs|auto-tls|add that CA", fix)  # a second CA, or wider trust
    assert not Path("m3.etcd").exists()
    assert start({}) is None


@pytest.mark.parametrize("changes", NO_MISTAKES.values(), ids=list(NO_MISTAKES))
def test_unusual_flags_that_can_work_are_accepted(start, changes):
    assert start(changes) is None


@pytest.mark.parametrize("mistake", ["variable in a peer's URL", "client port advertised"])
def test_a_member_with_data_restarts_with_flags_that_a_first_start_refuses(start, mistake):
    Path("m3.etcd/member/wal/0.wal").mkdir(parents=True)
    assert start(IN_FLAGS[mistake][0]) is None


@pytest.mark.real_time
@pytest.mark.parametrize("mistake", ["one name for all", "space in the own URL", "variable in a peer's URL"])
def test_a_restore_refuses_what_a_first_start_refuses(start, mistake):
    flags = RIGHT | IN_FLAGS[mistake][0]
    request = RestoreRequest(
        Path("unread.db"),
        Path("restored"),
        name=flags[NAME],
        initial_cluster=flags[LIST],
        initial_advertise_peer_urls=flags[ADVERTISE],
    )
    with pytest.raises(ConfigError) as refusal:
        restore_snapshot(request)
    assert start(flags) == (REFUSED, refusal.value.message, refusal.value.fix)


# Advice that both members log -----------------------------------------------------------------
NEW_DIRECTORY = DirectoryIdentity(1, is_established=False)


@pytest.mark.parametrize(
    ("directory", "last_index", "has_data"),
    [
        (NEW_DIRECTORY, 1, False),
        (NEW_DIRECTORY, 2, True),  # a member that has just bootstrapped alone serves at once
        (NEW_DIRECTORY._replace(lineage=7), 1, True),
        (DirectoryIdentity(), 0, True),  # the first release does not tell
    ],
)
def test_a_mismatch_chooses_a_directory_to_move_only_if_it_has_no_data(directory, last_index, has_data):
    pair = Introduction(1, 1, "m1", last_index=9), Introduction(2, 2, "m2", directory, last_index)
    for verdict in (compare(*pair), compare(*reversed(pair))):
        assert re.findall("move (.*?) away", verdict.text) == (
            [] if has_data else ["the data directory of member m2 (2)"]
        )
        assert ("Keep the cluster that has your keys" in verdict.text) == has_data


def test_a_member_that_stops_does_not_send_its_own_fix_to_its_peer():
    own = Introduction(2, 2, "m2", NEW_DIRECTORY, records=(Record(2),))
    reason = stop_messages.left_out(own, Introduction(1, 1, "m1"), ["http://m2:2380"])
    assert "move this data directory away" in reason
    received = PeerRefusal.read(PeerRefusal.of(Verdict(Difference.CLUSTER, reason, must_stop=True), "m2"))
    assert split(reason).evidence in received.message
    assert split(received.message).fix == "see the end of the log of m2"


# Mistakes that need a cluster -----------------------------------------------------------------
# Each function makes its mistake, yields the advice in the log, and then corrects it as advised.
def unused_url():
    return f"http://127.0.0.1:{free_port()}"


def run_first(operator, count, more_entries=""):
    """Bootstraps a cluster of the first `count` members, and writes a key through each."""
    members = operator.members[:count]
    for member in members:
        member.start(initial_cluster(*members) + more_entries)
    for member in members:
        operator.write(member)
    return operator.members


def start_as_existing(operator, member, *flags):
    member.start(initial_cluster(*operator.members), "existing", *flags)


def state_existing_on_all(operator):
    for member in operator.members:
        start_as_existing(operator, member)
    yield fix_in_log(operator.members[0], "cannot-join")
    operator.stop()
    operator.start()


def listener_on_another_port(operator):
    *two, third = operator.members
    operator.start(*two)
    third.start(initial_cluster(*operator.members), "new", f"{LISTEN}={unused_url()}")
    yield fix_in_log(third, "no-quorum")
    operator.stop(third)
    operator.start(third)


def listener_on_loopback(operator):
    first, *others = operator.members
    url = "http://192.0.2.1:2380"  # never dialled, because the others do not run yet
    first.start(f"n1={url},{initial_cluster(*others)}", "new", f"{ADVERTISE}={url}")
    yield fix_in_log(first, f"other machines cannot connect to {LISTEN}={first.peer_url}")
    operator.stop(first)
    shutil.rmtree(first.data)  # a test has only loopback, so it corrects the stored URL instead
    operator.start()


def token_differs(operator):
    first, second, third = operator.members
    operator.start(first)
    third.start(initial_cluster(*operator.members), "new", "--initial-cluster-token=other")
    advice = fix_in_log(third, "cluster ID mismatch")
    yield advice
    operator.follow(third, advice)
    operator.start(second)


def typo_in_the_list_is_corrected_too_late(operator):
    first, _, third = run_first(operator, 2, f",n3={unused_url()}")
    operator.start(third)
    yield fix_in_log(third, "cluster ID mismatch")
    operator.leave_other_cluster([third], first)


def list_has_a_fourth_member(operator):
    first, *_ = run_first(operator, 3, f",n4={unused_url()}")
    operator.stop(first)
    operator.start(first)
    advice = fix_in_log(first, "n4 has never run")
    yield advice
    operator.follow(first, advice)


def cluster_is_grown_by_flags_alone(operator):
    first, *others = run_first(operator, 1)
    operator.start(*others)
    yield last_words(first)
    assert re.search(r"with 1 key\b", operator.rescue(first))
    operator.stop()
    assert re.search("with 0 keys", operator.rescue(others[0]))
    operator.start(first)
    operator.leave_other_cluster(others, first)


def added_member_lacks_the_list(operator):
    del operator.members[2:]
    first, second = run_first(operator, 1)
    operator.etcdctl(first, "member", "add", "n2", "--learner", f"--peer-urls={second.peer_url}")
    second.start(initial_cluster(second))
    advice = last_words(second)
    yield advice
    operator.follow(second, part_of(advice, "To join", "Or, if"))
    operator.promote(second, first)
    assert "this data directory away" not in first.log()


def added_member_has_a_copied_name(operator):
    first, _, third = run_first(operator, 2)
    operator.etcdctl(first, "member", "add", "n3", "--learner", f"--peer-urls={third.peer_url}")
    start_as_existing(operator, third, "--name=n2")
    yield last_words(third)
    start_as_existing(operator, third)
    operator.promote(third, first)


def name_and_advertised_url_are_copied(operator):
    first, second, third = run_first(operator, 2)
    start_as_existing(operator, third, "--name=n2", f"{ADVERTISE}={second.peer_url}")
    advice = last_words(third)
    yield part_of(advice, end="If not")
    member_id, command = re.search(r"whether (\w+) still answers: `etcdctl-py (.*?)`", advice).groups()
    assert member_id in operator.etcdctl(first, *command.split())
    operator.add(third, first)


def member_add_has_a_typo(operator):
    first, _, third = run_first(operator, 2)
    operator.etcdctl(first, "member", "add", "n3", f"--peer-urls={unused_url()}")
    start_as_existing(operator, third)
    advice = part_of(last_words(third), end="If this is a further member")
    yield advice
    operator.follow(third, advice)
    start_as_existing(operator, third)


def machine_is_cloned(operator):
    first, original, clone = run_first(operator, 2)
    operator.stop(original)
    shutil.copytree(original.data, clone.data)
    operator.start(original)
    operator.write(original)
    start_as_existing(operator, clone)
    yield fix_in_log(clone, "peer-url-changed")
    operator.stop(clone)
    operator.add(clone, first)


class Row(NamedTuple):
    mistake: Callable
    named: tuple[str, ...]
    harmful: str = "member remove"  # what the advice must not contain


IN_A_CLUSTER = [
    Row(state_existing_on_all, (STATE, "--data-dir")),
    Row(listener_on_another_port, (LISTEN, ADVERTISE)),
    Row(listener_on_loopback, (LISTEN, ADVERTISE)),
    Row(token_differs, ("has data yet",)),
    Row(
        typo_in_the_list_is_corrected_too_late,
        ("has no keys yet", "directory of member n3", "member update", f"see {MISMATCH_RECIPE}"),
    ),
    Row(list_has_a_fourth_member, ("member remove",), harmful="away"),
    Row(cluster_is_grown_by_flags_alone, ("member add", "miniraft rescue")),
    Row(added_member_lacks_the_list, (LIST, STATE)),
    Row(added_member_has_a_copied_name, IDENTITY),
    Row(name_and_advertised_url_are_copied, (NAME,)),
    Row(member_add_has_a_typo, (ADVERTISE, "member update"), harmful="member add"),
    Row(machine_is_cloned, ("n2 still runs", "copy"), harmful="member update"),
]


@pytest.mark.slow
@pytest.mark.parametrize("row", IN_A_CLUSTER, ids=lambda row: row.mistake.__name__)
def test_a_corrected_mistake_leaves_one_cluster_with_all_keys(tmp_path, row):
    with Processes(tmp_path) as processes:
        operator = Operator(processes)
        for advice in row.mistake(operator):
            assert all(words in advice for words in row.named), advice
            assert row.harmful not in advice
        operator.check_health()
