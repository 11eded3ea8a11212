"""A member whose clock, or whose directory, is set back."""

import pytest

from miniraft.datadir.identity import read_identity, write_identity
from miniraft.pb import rpc_pb2 as rpc
from tests.support.member_processes import Processes, initial_cluster
from tests.support.waiting import until

pytestmark = pytest.mark.slow

TEN_MINUTES_FAST = (
    "import sys, time; now = time.time; time.time = lambda: now() + 600;"
    "from miniraft.__main__ import main; sys.exit(main())"
)


def put(member, key):
    member.call("KV/Put", rpc.PutRequest(key=key), rpc.PutResponse)


def test_a_follower_takes_writes_after_a_restart_with_an_earlier_clock(tmp_path):
    with Processes(tmp_path) as processes:
        members = *others, follower = [processes.new(name) for name in ("n1", "n2", "n3")]
        for member in others:
            member.start(initial_cluster(*members))
        put(others[0], b"without it")
        for key, program in ((b"fast", ("-c", TEN_MINUTES_FAST)), (b"set back", follower.program)):
            follower.program = program
            follower.start(initial_cluster(*members))
            put(follower, key)
            follower.kill()
        assert len(others[0].keys()) == 3


def test_a_stale_directory_of_the_only_voter_names_a_remedy_that_works(tmp_path):
    with Processes(tmp_path) as processes:
        voter = processes.new("n1")
        voter.start(initial_cluster(voter))
        put(voter, b"copied")
        voter.kill()
        write_identity(voter.data, read_identity(voter.data)._replace(is_catching_up=True))  # as when told
        voter.start(initial_cluster(voter))
        remedy = "Start the survivor once with --force-new-cluster"
        until(lambda: remedy in voter.log_since_start(), voter.log)
        voter.kill()
        voter.start(initial_cluster(voter), "new", "--force-new-cluster")
        put(voter, b"forced")
        assert sorted(voter.keys()) == [b"copied", b"forced"]
        assert voter.status().header.revision > 10**9, "the writes that it has lost had revisions"
