"""A watch's probe on real members. It is not in watches/, whose tests also run on Windows."""

import pytest

from miniraft.client import Client
from miniraft.client import messages as pb
from miniraft.client.watches import liveness
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, running_server


@pytest.mark.real_time
@pytest.mark.parametrize("program", ["miniraft", "etcd"])
def test_the_answer_to_a_probe_has_the_members_revision(program, tmp_path):
    """Also when it is refused for its permissions."""
    with (
        running_server(tmp_path, *FAST_ELECTION, "--bcrypt-cost=4", program=PROGRAMS[program]()) as address,
        Client(address, user="root", password="x", timeout=PATIENCE_SECONDS) as root,
        Client(address, user="ann", password="x", timeout=PATIENCE_SECONDS) as ann,
    ):
        for name in ("root", "ann"):
            root.auth.add_user(name, "x")
            root.auth.add_role(name)
            root.auth.grant_role(name, name)
        root.auth.permit("ann", "key", "READ")
        root.auth.enable()
        for client in root, ann:
            with client.watch("key") as watch:
                revision = root.put("other", "").revision
                run = client._connection.runtime.run
                run(watch._stream.send(liveness.probe(b"key")))
                answer = pb.WatchResponse.FromString(run(watch._stream.receive(PATIENCE_SECONDS)))
                assert answer.header.revision == revision
