"""The write with which `make-mirror` makes a late attempt fail."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from etcdctl_py.mirror_destination import Destination
from miniraft.client import OutcomeUnknownError, rpcs
from miniraft.client import messages as pb
from miniraft.errors import Code


@pytest.mark.real_time
def test_a_fence_stops_the_late_attempt_and_keeps_its_keys_value_and_lease(etcd):
    client, held_back = etcd.client, []

    def call(rpc, request):
        if rpc is rpcs.TXN and not held_back:
            held_back.append(request)
            raise OutcomeUnknownError(Code.UNAVAILABLE, "Socket closed")
        return client.call(rpc, request)

    lease_id = int(client.leases.grant(600))
    destination = Destination(Mock(call_patiently=call, explaining=nullcontext), Mock())
    for key in b"guard", b"next":
        put = pb.PutRequest(key=key, value=b"copied", lease=lease_id)
        destination.write([pb.RequestOp(request_put=put)], is_patient=True)
    assert not client.call(rpcs.TXN, *held_back).succeeded
    guard = client.get("guard")
    assert (guard.value, guard.lease, guard.version) == (b"copied", lease_id, 2)
    assert client.get("next").version == 1
