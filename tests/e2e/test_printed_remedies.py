"""The remedies that a member logs about membership, identity and quorum, followed on real processes.

Each row reaches a state, and returns the member whose log is read and the alternative of its advice that
applies. `Operator.follow` does only what that text says. The cluster must then be healthy, with all its keys.
"""

import shutil

import pytest

from tests.e2e.operating import Operator, back_up, fix_in_log, last_words, part_of, roll_back
from tests.support.free_ports import free_port
from tests.support.member_processes import Processes, initial_cluster
from tests.support.waiting import retry_until

pytestmark = pytest.mark.slow


# Ways to a state ------------------------------------------------------------------------------
def run(operator, count=3):
    del operator.members[count:]
    operator.start()
    operator.check_health()
    return operator.members


def run_alone(operator, member):
    member.start(initial_cluster(member), "new", *operator.flags)
    operator.write(member)


def grow(operator):
    """Bootstraps the first member alone, and adds the others."""
    first, *added = operator.members
    run_alone(operator, first)
    for member in added:
        operator.add(member, first)
        operator.write(member)  # it serves only once it counts as started, which the next add needs
    return operator.members


def wipe(operator, *members):
    operator.stop(*members)
    for member in members:
        shutil.rmtree(member.data)


def move(operator, *members):
    operator.stop(*members)
    for member in members:
        member.peer_url = f"http://127.0.0.1:{free_port()}"
    operator.start(*members)


def remove(operator, member):
    member_id = member.status().header.member_id
    operator.stop(member)
    operator.etcdctl(operator.members[0], "member", "remove", f"{member_id:x}")


def start_forced(operator, member):
    if operator.flags:
        (member.data / "force-new-cluster").touch()
        operator.start(member)
    else:
        member.start(initial_cluster(*operator.members), "new", "--force-new-cluster")


# A member's data is lost ----------------------------------------------------------------------
def wiped(operator, state="new"):
    run(operator)
    return wipe_last(operator, state)


def wipe_last(operator, state):
    *_, lost = operator.members
    wipe(operator, lost)
    lost.start(initial_cluster(*operator.members), state)
    return lost, part_of(last_words(lost), "is lost, ")


def wiped_and_started_as_existing(operator):
    return wiped(operator, "existing")


def wiped_twice(operator):
    """Its flags give the id that the first replacement has removed."""
    operator.follow(*wiped(operator))
    return wipe_last(operator, "new")


def replaced_and_started_on_its_former_directory(operator):
    *_, member = run(operator)
    operator.stop(member)
    back_up(member)
    operator.follow(*wipe_last(operator, "new"))
    operator.stop(member)
    roll_back(member)
    operator.start(member)
    return member, last_words(member, exit_code=0)


def wiped_first_member(operator):
    first, *_ = grow(operator)
    wipe(operator, first)
    first.start(initial_cluster(first))
    return first, part_of(last_words(first), "is lost, ")


def wiped_while_another_is_down(operator):
    survivor, _, lost = run(operator)
    operator.stop()
    wipe(operator, lost)
    operator.start(survivor)
    fix_in_log(survivor, "waiting for a majority")
    operator.start(lost)
    if operator.flags:
        return lost, part_of(fix_in_log(lost, "has no leader"), end="If a majority")
    return lost, part_of(last_words(lost), "is lost, ", "But if")


def wiped_learner_that_was_added_by_hand(operator):
    first, learner = operator.members = operator.members[:2]
    run_alone(operator, first)
    operator.etcdctl(first, "member", "add", learner.name, "--learner", f"--peer-urls={learner.peer_url}")
    operator.start(learner)
    retry_until(learner.status, "the learner serves")
    wipe(operator, learner)
    operator.start(learner)
    return learner, fix_in_log(learner, "it was added by hand")


def joins_a_leader_that_does_not_list_it(operator):
    first, new = operator.members = operator.members[:2]
    run_alone(operator, first)
    operator.start(new)
    return new, part_of(fix_in_log(new, "the leader has to add"), "Or add")


def unusable(operator, damage, start, end=None):
    *_, broken = run(operator)
    operator.stop(broken)
    damage(broken.data / "member")
    operator.start(broken)
    return broken, part_of(last_words(broken), start, end)


def damaged_log(operator):
    def damage(directory):
        with min(directory.glob("wal/*.wal")).open("r+b") as file:
            file.seek(20)
            file.write(b"damage")

    return unusable(operator, damage, "replace this member", "Without a majority")


def lost_log(operator):
    return unusable(operator, lambda directory: shutil.rmtree(directory / "wal"), "if the log is lost")


def lost_identity(operator):
    return unusable(
        operator, lambda directory: (directory / "identity").unlink(), "have a leader", "If it is"
    )


# The cluster has gone on without a member -----------------------------------------------------
def removed_while_down(operator):
    *_, removed = run(operator)
    remove(operator, removed)
    operator.start(removed)
    return removed, last_words(removed, exit_code=0)


def removed_while_running(operator):
    first, _, removed = run(operator)
    operator.etcdctl(first, "member", "remove", f"{removed.status().header.member_id:x}")
    assert "member add" in last_words(removed, exit_code=0)
    operator.start(removed)
    return removed, last_words(removed, exit_code=0)


def removed_and_there_is_no_leader(operator):
    first, _, removed = run(operator)
    remove(operator, removed)
    operator.stop()
    operator.start(first)
    fix_in_log(first, "waiting for a majority")
    operator.start(removed)
    if operator.flags:
        return removed, part_of(fix_in_log(removed, "self-heal waits"), end="If a majority")
    return removed, part_of(last_words(removed, exit_code=0), end="But if")


def returns_after_a_forced_cluster(operator):
    survivor, old = run(operator, 2)
    operator.stop()
    start_forced(operator, survivor)
    operator.write(survivor)
    operator.start(old)
    assert fix_in_log(survivor, "has gone on without n2").startswith("n1 needs no action. The log of n2")
    assert "restore" not in survivor.log()
    if operator.flags:
        assert "flag" not in survivor.log()
        return old, fix_in_log(old, "This data directory is kept")
    return old, last_words(old, exit_code=0)


def the_others_were_wiped_and_formed_a_cluster_anew(operator):
    *two, old = run(operator)
    operator.stop()
    wipe(operator, *two)
    operator.written.clear()
    operator.start(*two)
    operator.write(two[0])
    operator.start(old)
    return old, part_of(last_words(old), "if you do not need the writes", "To keep")


def diverged(operator):
    """Returns the member that stops, because the others have gone on from stale copies."""
    *copied, current = run(operator)
    operator.stop()
    for member in copied:
        back_up(member)
    saved = set(operator.written)
    run(operator)
    operator.stop()
    for member in copied:
        roll_back(member)
    newer, operator.written = operator.written, saved
    operator.start(*copied)
    operator.write(copied[0])
    operator.start(current)
    return current, last_words(current), newer


def diverged_and_joins(operator):
    current, advice, _ = diverged(operator)
    return current, part_of(advice, "if you do not need the writes", "To keep")


def diverged_and_keeps_its_data(operator):
    current, advice, operator.written = diverged(operator)
    return current, part_of(advice, "To keep this member's data")


# Quorum is lost -------------------------------------------------------------------------------
def majority_is_down(operator):
    survivor, *_ = run(operator)
    operator.stop()
    operator.start(survivor)
    return survivor, part_of(fix_in_log(survivor, "waiting for a majority"), end="if a majority")


def majority_is_lost(operator):
    survivor, *_ = run(operator)
    operator.stop()
    operator.start(survivor)
    return survivor, part_of(fix_in_log(survivor, "waiting for a majority"), "if a majority")


def majority_is_wiped(operator):
    survivor, *lost = run(operator)
    operator.stop()
    wipe(operator, *lost)
    operator.start(survivor)
    fix_in_log(survivor, "waiting for a majority")
    operator.start(*lost)
    advice = fix_in_log(lost[0], "has no leader") if operator.flags else last_words(lost[0])
    return lost[0], part_of(advice, "f a majority")


def forced_beside_a_running_majority(operator):
    first, *_ = run(operator)
    operator.stop(first)
    start_forced(operator, first)
    return first, part_of(last_words(first), end="If a majority")


def forced_on_an_empty_directory(operator):
    first, *_ = run(operator)
    operator.stop(first)
    data, first.data = first.data, operator.directory / "empty"
    first.data.mkdir()
    start_forced(operator, first)
    advice = last_words(first)
    first.data = data
    return first, part_of(advice, "The file" if operator.flags else "omit the flag")


def add_mistyped_voter(operator):
    """Returns the second member, and the flags that `member add` has printed for it."""
    first, second = operator.members = operator.members[:2]
    run_alone(operator, first)
    mistyped = f"http://127.0.0.1:{free_port()}"
    operator.etcdctl(first, "member", "add", second.name, f"--peer-urls={mistyped}")
    assert "If the URL is wrong" in fix_in_log(first, "no majority until")
    return second, [
        f"{initial_cluster(first)},n2={mistyped}",
        "existing",
        f"--initial-advertise-peer-urls={mistyped}",
    ]


def second_voter_is_mistyped(operator):
    second, _ = add_mistyped_voter(operator)
    second.start(initial_cluster(*operator.members), "existing", *operator.flags)
    if operator.flags:
        return second, part_of(fix_in_log(second, "has no leader"), "If a majority")
    return second, part_of(last_words(second), "If it is wrong")


def second_voter_has_started_with_the_mistyped_url(operator):
    second, printed = add_mistyped_voter(operator)
    second.start(*printed)
    fix_in_log(second, "waiting for the leader")
    operator.stop(second)
    second.start(initial_cluster(*operator.members), "existing")
    return second, fix_in_log(second, "another peer address")


# New addresses --------------------------------------------------------------------------------
def one_has_moved(operator):
    *_, moved = run(operator)
    move(operator, moved)
    return moved, fix_in_log(moved, "another peer address")


def all_have_moved(operator):
    first, *_ = run(operator)
    move(operator, *operator.members)
    return first, fix_in_log(first, '"fix":"first check that the move is real')


def one_of_two_has_moved(operator):
    _, moved = run(operator, 2)
    move(operator, moved)
    return moved, fix_in_log(moved, "another peer address")


def two_have_swapped_their_urls(operator):
    _, second, third = run(operator)
    operator.stop(second, third)
    second.peer_url, third.peer_url = third.peer_url, second.peer_url
    operator.start(second, third)
    return second, fix_in_log(second, '"fix":"first check that the move is real')


def one_has_moved_while_the_others_are_down(operator):
    *_, moved = run(operator)
    operator.stop()
    move(operator, moved)
    return moved, part_of(fix_in_log(moved, "another peer address"), "first start", "But if")


def all_have_moved_and_one_lists_old_urls(operator):
    first, *others = run(operator)
    operator.stop()
    old_flags = initial_cluster(*others)
    for member in operator.members:
        member.peer_url = f"http://127.0.0.1:{free_port()}"
    first.start(f"{initial_cluster(first)},{old_flags}")
    operator.follow(first, part_of(fix_in_log(first, "another peer address"), end="Otherwise"))
    operator.start(*others)
    return first, fix_in_log(first, '"fix":"first check that the move is real')


# A wrong first start --------------------------------------------------------------------------
def each_first_ran_alone(operator):
    """Returns the first member and its warning, once all have the flags for three."""
    first, *others = operator.members
    run_alone(operator, first)
    for member in others:
        member.start(initial_cluster(member))
        retry_until(member.status, f"{member.name} serves")
    operator.stop()
    move(operator, first)  # as from etcd's default URL, localhost
    operator.start(*others)
    advice = fix_in_log(first, "--initial-cluster does not add n2, n3")
    assert "peer-url-changed" not in first.log()
    return first, advice


def each_first_ran_alone_and_one_keeps_its_data(operator):
    first, advice = each_first_ran_alone(operator)
    return first, part_of(advice, end="To form an empty cluster")


def each_first_ran_alone_and_all_start_anew(operator):
    first, advice = each_first_ran_alone(operator)
    return first, part_of(advice, "To form an empty cluster")


def one_first_ran_alone(operator):
    *two, stray = operator.members
    stray.start(initial_cluster(stray))
    retry_until(stray.status, "it serves")
    operator.stop(stray)
    operator.start(*two)
    operator.write(two[0])
    operator.start(stray)
    advice = last_words(stray)
    assert "new data directory" not in advice
    assert "--initial-cluster-token" not in advice
    return stray, part_of(advice, "To join the running cluster", "Or, if")


def one_first_ran_alone_and_the_others_heal(operator):
    *two, stray = everyone = list(operator.members)
    stray.start(initial_cluster(stray), "new", *operator.flags)
    retry_until(stray.status, "it serves")
    operator.stop(stray)
    run(operator, 2)
    operator.stop()
    operator.members = everyone
    operator.start(*two)
    operator.write(two[0])
    operator.start(stray)
    return stray, fix_in_log(stray, "another cluster runs at")


def one_has_the_data_of_an_earlier_cluster(operator):
    *two, stray = run(operator)
    operator.stop()
    wipe(operator, *two)
    operator.written.clear()
    operator.flags = ("--initial-cluster-token=second",)
    operator.start(*two)
    operator.write(two[0])
    operator.start(stray)
    return stray, fix_in_log(stray, "cluster ID mismatch")


def one_starts_alone_beside_the_others(operator):
    *two, stranger = operator.members
    operator.start(*two)
    operator.write(two[0])
    stranger.start(initial_cluster(stranger))
    return stranger, part_of(last_words(stranger), "To join", "Or, if")


def one_starts_with_another_token(operator):
    *two, stranger = operator.members
    operator.start(*two)
    operator.write(two[0])
    stranger.start(initial_cluster(*operator.members), "new", "--initial-cluster-token=another")
    return stranger, part_of(last_words(stranger), "To join it", "Or, if")


def one_joins_without_member_add(operator):
    *_, new = everyone = list(operator.members)
    run(operator, 2)
    operator.members = everyone
    new.start(initial_cluster(*everyone), "existing")
    return new, part_of(last_words(new), "add it as a learner")


BOTH = (
    wiped_while_another_is_down,
    damaged_log,
    lost_log,
    lost_identity,
    removed_and_there_is_no_leader,
    returns_after_a_forced_cluster,
    diverged_and_joins,
    diverged_and_keeps_its_data,
    majority_is_down,
    majority_is_lost,
    majority_is_wiped,
    forced_beside_a_running_majority,
    forced_on_an_empty_directory,
    second_voter_is_mistyped,
    one_has_moved,
    all_have_moved,
    one_of_two_has_moved,
)
# In these states, a self-healing member needs no operator, or gives the advice of another row.
BY_HAND_ONLY = (
    wiped,
    wiped_and_started_as_existing,
    wiped_twice,
    replaced_and_started_on_its_former_directory,
    wiped_first_member,
    the_others_were_wiped_and_formed_a_cluster_anew,
    removed_while_down,
    removed_while_running,
    second_voter_has_started_with_the_mistyped_url,
    two_have_swapped_their_urls,
    one_has_moved_while_the_others_are_down,
    all_have_moved_and_one_lists_old_urls,
    each_first_ran_alone_and_one_keeps_its_data,
    each_first_ran_alone_and_all_start_anew,
    one_first_ran_alone,
    one_has_the_data_of_an_earlier_cluster,
    one_starts_alone_beside_the_others,
    one_starts_with_another_token,
    one_joins_without_member_add,
)
SELF_HEALING_ONLY = (
    wiped_learner_that_was_added_by_hand,
    joins_a_leader_that_does_not_list_it,
    one_first_ran_alone_and_the_others_heal,
)


def rows(title, flags, states):
    return [pytest.param(state, flags, id=f"{title}: {state.__name__}") for state in states]


ROWS = [
    *rows("by hand", (), BOTH + BY_HAND_ONLY),
    *rows("self-heal", ("--self-heal",), BOTH + SELF_HEALING_ONLY),
]


@pytest.mark.parametrize(("reach_state", "flags"), ROWS)
def test_a_remedy_leads_to_a_healthy_cluster(tmp_path, reach_state, flags):
    with Processes(tmp_path) as processes:
        operator = Operator(processes, *flags)
        reader, advice = reach_state(operator)
        operator.follow(reader, advice)
        operator.check_health()
