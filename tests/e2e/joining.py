"""Adds a member's process to a running cluster."""

import grpc

from miniraft.pb.rpc_pb2 import (
    MemberAddRequest,
    MemberAddResponse,
)
from tests.support.member_processes import initial_cluster
from tests.support.waiting import retry_until


def once_healthy(call):
    """Retries a membership change while it is refused: members must have been connected for five seconds."""

    def attempt():
        try:
            return call()
        except grpc.RpcError as error:
            if error.details() == "etcdserver: unhealthy cluster":
                return None
            raise AssertionError(error.details()) from error

    return retry_until(attempt, "the change is accepted")


def add(contact, joining, *, is_learner=False):
    request = MemberAddRequest(peerURLs=[joining.peer_url], isLearner=is_learner)
    return once_healthy(lambda: contact.call("Cluster/MemberAdd", request, MemberAddResponse))


def join(contact, joining, others):
    add(contact, joining)
    joining.start(initial_cluster(*others, joining), "existing")
    retry_until(
        lambda: all(member.name for member in contact.members()), f"{joining.name} has published its name"
    )
