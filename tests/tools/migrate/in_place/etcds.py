"""Members that run the real etcd or miniraft on the same flags, and everything that one of them serves."""

import hashlib
import subprocess
import sys

import grpc

from miniraft.pb import rpc_pb2 as pb
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary
from tests.support.waiting import retry_until

VERSIONS = ("3.5", "3.4")
_RESPONSES = {
    f"{service.name}/{method.name}": getattr(pb, method.output_type.name)
    for service in pb.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}


def start_etcd(member, version, cluster, *flags, state="new"):
    member.launcher, member.program = (str(real_binary("etcd", old=version == "3.4")),), ()
    member.start(cluster, state, *flags)


def start_miniraft(member, cluster, *flags, state="new"):
    member.launcher, member.program = (sys.executable,), ("-m", "miniraft")
    member.start(cluster, state, *flags)


def stop(member):
    member.process.terminate()
    member.process.wait(PATIENCE_SECONDS)
    member.process = None


def refusal(member):
    """Waits until a member has refused to start; returns the last line of its log."""
    assert member.process.wait(PATIENCE_SECONDS) == 1, member.log()
    member.process = None
    return member.log().splitlines()[-1]


def real(program, *words, version="3.5"):
    """Runs the real etcdctl or etcdutl. In 3.4 etcdctl does the work of both."""
    path = real_binary("etcdctl", old=True) if version == "3.4" else real_binary(program)
    done = subprocess.run([path, *map(str, words)], capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert done.returncode == 0, done.stderr


def files_in(directory):
    """Returns the hash of each file below a directory."""
    return {
        str(path.relative_to(directory)): hashlib.sha1(path.read_bytes()).hexdigest()
        for path in directory.rglob("*")
        if path.is_file()
    }


class Session:
    """Calls a member, as a user if one is given."""

    def __init__(self, member, user="", password=""):
        self.member = member
        self.metadata = ()
        if user:
            request = pb.AuthenticateRequest(name=user, password=password)
            self.metadata = (("token", self.soon("Auth/Authenticate", request).token),)

    def __call__(self, method, request, timeout=PATIENCE_SECONDS):
        process = self.member.process
        assert process is None or process.poll() is None, self.member.log()[-2000:]
        call = self.member.channel.unary_unary(f"/etcdserverpb.{method}")
        raw = call(request.SerializeToString(), timeout=timeout, metadata=self.metadata)
        return _RESPONSES[method].FromString(raw)

    def soon(self, method, request):
        """Repeats a request until the member accepts it."""
        return retry_until(lambda: self(method, request), lambda: self.member.log()[-2000:])

    def refused(self, method, request):
        """Returns the error of a request that must fail."""
        try:
            self(method, request)
        except grpc.RpcError as error:
            return error.details()
        raise AssertionError(f"{method} did not fail")

    def put(self, key, value=b"v", **fields):
        return self.soon("KV/Put", pb.PutRequest(key=key, value=value, **fields)).header.revision

    def served(self):
        """Returns all that is replicated, in a form that can be compared."""
        found = self.soon("KV/Range", pb.RangeRequest(key=b"\0", range_end=b"\0"))
        revision = found.header.revision
        # Asked for a revision by its number, a member may answer with the hash from before compacting it.
        hashed = self("Maintenance/HashKV", pb.HashKVRequest())
        earliest = pb.RangeRequest(key=b"\0", range_end=b"\0", revision=max(1, hashed.compact_revision))
        leases = [lease.ID for lease in self("Lease/LeaseLeases", pb.LeaseLeasesRequest()).leases]
        times = [
            self("Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=lease_id, keys=True))
            for lease_id in leases
        ]
        users = self("Auth/UserList", pb.AuthUserListRequest()).users
        roles = self("Auth/RoleList", pb.AuthRoleListRequest()).roles
        members = self("Cluster/MemberList", pb.MemberListRequest()).members
        return {
            "ids": (found.header.cluster_id, found.header.member_id),
            "members": sorted(members, key=lambda member: member.ID),
            "revision": revision,
            "pairs": list(found.kvs),
            "earliest pairs": list(self("KV/Range", earliest).kvs),
            "hash": (hashed.hash, hashed.compact_revision),
            "leases": {answer.ID: (answer.grantedTTL, sorted(answer.keys)) for answer in times},
            "users": {
                name: list(self("Auth/UserGet", pb.AuthUserGetRequest(name=name)).roles) for name in users
            },
            "roles": {
                name: list(self("Auth/RoleGet", pb.AuthRoleGetRequest(role=name)).perm)
                for name in roles
                if name != "root"  # etcd 3.4 lists no permissions for it
            },
            "alarms": list(self("Maintenance/Alarm", pb.AlarmRequest()).alarms),
        }
