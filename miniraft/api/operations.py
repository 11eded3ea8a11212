"""All operations of the client API, collected from the modules of their services."""

from __future__ import annotations

from dataclasses import replace

from miniraft.api.operation import Operation
from miniraft.api.services import (
    auth,
    cluster,
    election,
    health,
    kv,
    lease,
    lock,
    maintenance,
    observer,
    range_stream,
    watch,
)
from miniraft.api.services.auth import ASSIGN_TOKEN
from miniraft.api.services.reflection import reflection_operations
from miniraft.pb import (
    election_pb2,
    health_pb2,
    lock_pb2,
    observer_pb2,
    reflection_pb2,
    reflection_v1alpha_pb2,
    rpc_pb2,
)

# The files that define the services, for gRPC server reflection
_SERVICE_FILES = (
    rpc_pb2.DESCRIPTOR,
    lock_pb2.DESCRIPTOR,
    election_pb2.DESCRIPTOR,
    health_pb2.DESCRIPTOR,
    observer_pb2.DESCRIPTOR,
    reflection_pb2.DESCRIPTOR,
    reflection_v1alpha_pb2.DESCRIPTOR,
)

# What keeps leases alive, tells the state of the cluster or repairs it: see `Operation.is_urgent`
_URGENT = (
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/etcdserverpb.Lease/LeaseRevoke",
    "/etcdserverpb.KV/Compact",
    "/etcdserverpb.Maintenance/Alarm",
    "/etcdserverpb.Maintenance/MoveLeader",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Cluster/",
    "/grpc.health.v1.Health/",
)

OPERATIONS: tuple[Operation, ...] = (
    *(
        replace(declared, is_urgent=True) if declared.path.startswith(_URGENT) else declared
        for service in (
            kv,
            range_stream,
            watch,
            lease,
            cluster,
            maintenance,
            auth,
            lock,
            election,
            health,
            observer,
        )
        for declared in vars(service).values()
        if isinstance(declared, Operation)
    ),
    *reflection_operations(_SERVICE_FILES),
)

# The commands that clients can send; see `MemberConfig.commands`
COMMANDS = (*(operation.command for operation in OPERATIONS if operation.command is not None), ASSIGN_TOKEN)
