"""Each write of each program loses its response, or arrives late: the data is right, or there is an error."""

import itertools
import re

import pytest

from miniraft.client import Client, OutcomeUnknownError, prefix
from tests.client.recipes import PAGE
from tests.late_writes import programs
from tests.late_writes.relay import LATE, LOST, WriteRelay
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, running_server

pytestmark = pytest.mark.real_time


# The program, the number of its writes, and those at which it reports an error: if lost, and if late.
TABLE = {
    "mirror": (7, {1}, {1}),
    "mirror_of_one_key": (4, {1, 3}, {1, 3}),
    "lease_revoke": (1, {1}, {1}),
    "revert_of_changes": (1, set(), set()),
    "revert_of_deletions": (1, set(), {1}),
    "revert_beside_a_worker": (1, {1}, {1}),
    "put_with_ttl": (4, {2, 4}, {2, 4}),
    "lock": (6, set(), set()),
    "election": (5, {3, 4}, {3, 4}),
    "disarm": (1, {1}, {1}),
    "conditional_update": (2, set(), set()),
    "distributed_locks": (8, {3, 7}, {3, 7}),
    "leader_election": (6, set(), set()),
    "dynamic_configuration": (0, set(), set()),
    "service_discovery": (4, set(), set()),
    "work_queue": (8, set(), set()),
}
ROWS = [pytest.param(name, marks=[pytest.mark.slow] if "mirror" in name else []) for name in TABLE]


@pytest.fixture(scope="module", params=["miniraft", "etcd"])
def address(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("member")
    with running_server(directory, *FAST_ELECTION, program=PROGRAMS[request.param]()) as address:
        yield address


@pytest.mark.parametrize("fault", [LOST, LATE])
@pytest.mark.parametrize("name", ROWS)
def test_the_data_is_right_or_the_program_reports_an_error(address, tmp_path, name, fault):
    reported = set()
    for number in itertools.count(1):
        with (
            WriteRelay(address, number, fault) as relay,
            Client(relay.address, timeout=PATIENCE_SECONDS) as client,
            Client(address, timeout=PATIENCE_SECONDS) as other,
        ):
            other.delete(prefix(""))
            try:
                getattr(programs, name)(programs.Trial(relay, client, other, address, tmp_path))
            except OutcomeUnknownError:
                reported.add(number)
            except AssertionError as error:
                error.add_note(f"write {number} was {fault}: {relay.taken}")
                raise
        if not relay.taken:
            break
    write_count, if_lost, if_late = TABLE[name]
    assert number - 1 == write_count
    assert reported == (if_lost if fault == LOST else if_late)


def test_every_recipe_of_the_manual_is_in_the_table():
    section = PAGE.partition("\n## Recipes\n")[2].partition("\n## ")[0]
    names = {title.lower().replace(" ", "_") for title in re.findall(r"^### (.*)", section, re.MULTILINE)}
    assert names
    assert names <= TABLE.keys()
