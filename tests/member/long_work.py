"""Stops a member in the middle of a request that takes several steps."""


def begin(cluster, leader, kind, request):
    """Proposes a request, and stops when the leader has begun to apply it."""
    leader.member.requests.propose("long", kind, request.SerializeToString(), b"", cluster.now_ms)
    for _ in range(10):
        cluster.step(leader)
        if leader.effects[-1].is_unfinished:
            return
        for node in cluster.nodes[1:]:
            cluster.step(node)
    raise AssertionError("it was applied in one step")
