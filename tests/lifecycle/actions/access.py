"""Users that come and go, and authentication that is switched on and off, also while a member is away."""

import contextlib
import re
from dataclasses import dataclass

import grpc

from miniraft.client import messages as pb
from miniraft.client import rpcs
from miniraft.pb.auth_pb2 import Permission
from tests.lifecycle.actions.base import Action
from tests.lifecycle.actions.maintenance import write_to_the_log
from tests.lifecycle.actions.partitions import Partition, cut_off
from tests.lifecycle.actions.rollbacks import RollBack, put_back_copy, take_copy
from tests.lifecycle.model import ABSENT, AUTHENTICATION, Record
from tests.lifecycle.security import PASSWORD, ROOT
from tests.lifecycle.traffic import ROLE
from tests.lifecycle.visitors import SECRET, STRANGER

_DONE_BEFORE = re.compile("already exists|user name not found|role is not granted")  # its answer was lost


def _change(operator, rpc, request, changes, step="preparation"):
    def attempt():
        try:
            member.call(rpc, request)
        except grpc.RpcError as error:
            if not _DONE_BEFORE.search(error.details()):
                raise
        return True

    member = operator.any_voter()
    operator.model.send(changes)
    operator.request(step, member, attempt)
    operator.model.acknowledge(changes, 0)


def _add_user(operator, name, role):
    record = Record("user", name)
    _change(operator, rpcs.USER_ADD, pb.AuthUserAddRequest(name=name, password=PASSWORD), {record: ()})
    grant = pb.AuthUserGrantRoleRequest(user=name, role=role)
    _change(operator, rpcs.USER_GRANT_ROLE, grant, {record: (role,)})


def add_root_and_roles(operator):
    for role in (ROOT, ROLE):
        _change(operator, rpcs.ROLE_ADD, pb.AuthRoleAddRequest(name=role), {})
    permission = Permission(permType=Permission.READWRITE, key=SECRET)
    grant = pb.AuthRoleGrantPermissionRequest(name=ROLE, perm=permission)
    _change(operator, rpcs.ROLE_GRANT_PERMISSION, grant, {})
    _add_user(operator, ROOT, ROOT)


def switch_authentication(operator, is_on, step="preparation"):
    if is_on == bool(operator.model.certain(AUTHENTICATION.kind)):
        return
    if is_on:
        _change(operator, rpcs.AUTH_ENABLE, pb.AuthEnableRequest(), {AUTHENTICATION: "enabled"}, step)
    else:
        _change(operator, rpcs.AUTH_DISABLE, pb.AuthDisableRequest(), {AUTHENTICATION: ABSENT}, step)


@dataclass
class _Forbidding(Action):
    """Takes a client's permission away. `visitors` then knock at every member that starts."""

    away: str | None
    state: str  # of that member: "down", "cut off", or "copied": it goes back to the copy afterwards
    missed_megabytes: int  # the more it has missed, the longer it has the old rules after its start

    @classmethod
    def _plan_absence(cls, random, shape):
        spare = [name for name in shape.members if shape.can_spare(name)]
        away = random.choice(spare) if spare and random.random() < 0.85 else None
        return (
            away,
            random.choice(("down", "down", "down", "cut off", "cut off", "copied")),
            random.choice((0, 2, 8)),
        )

    @property
    def _is_cut_off(self):
        return self.away and self.state == "cut off"

    @property
    def steps(self):
        """A kill would heal a partition."""
        return () if self._is_cut_off else ("revocation", "start") if self.away else ("revocation",)

    @property
    def why_etcd_fails(self):
        reasons = {"cut off": Partition.why_etcd_fails, "copied": RollBack.why_etcd_fails}
        return reasons.get(self.state) if self.away else None

    def _meanwhile(self):
        if self.away and self.state == "copied":
            return (
                f" after a copy of {self.away}, which goes back to it and misses {self.missed_megabytes} MiB"
            )
        if not self.away:
            return ""
        return f" while {self.away} is {self.state} and misses {self.missed_megabytes} MiB"

    def _wait_until_admitted(self, operator, visitor):
        """`visitor` is a function of the member, because a change of any user makes a JWT invalid."""
        member = operator.cluster.members.get(self.away)
        member = member if member and not member.is_learner else operator.any_voter()
        operator.cluster.until(
            lambda: operator.visitors.is_admitted(visitor(member), member), f"{member.name} to admit a client"
        )

    @contextlib.contextmanager
    def _absence(self, operator):
        member = operator.cluster.members.get(self.away)
        if member is None:
            yield
        elif self._is_cut_off:
            with cut_off(operator, [member]):
                write_to_the_log(operator, operator.any_voter(), self.missed_megabytes)
                yield
                operator.visitors.knock_at_cut_off(member)
                operator.write(10)
        elif self.state == "copied":
            take_copy(operator, member)
            write_to_the_log(operator, operator.any_voter(), self.missed_megabytes)
            yield
            operator.cluster.stop([member])
            put_back_copy(member)
            operator.start(member)
        else:
            operator.write(20)
            operator.let_keyspace_commit(member)
            operator.cluster.stop([member])
            write_to_the_log(operator, operator.any_voter(), self.missed_megabytes)
            yield
            operator.start(member)


@dataclass
class Expel(_Forbidding):
    name: str
    is_deleted: bool

    @staticmethod
    def weight(shape):
        return 0 if not shape.has_users else 9 if len(shape.voters) >= 3 or shape.learner else 2

    @classmethod
    def plan(cls, random, shape):
        shape.visitors += 1
        return cls(*cls._plan_absence(random, shape), f"visitor{shape.visitors}", random.random() < 0.7)

    def __str__(self):
        return (
            f"admit {self.name}, {'delete it' if self.is_deleted else 'revoke its role'}{self._meanwhile()}"
        )

    def run(self, operator):
        visitors, record = operator.visitors, Record("user", self.name)
        switch_authentication(operator, is_on=True)
        _add_user(operator, self.name, ROLE)
        self._wait_until_admitted(operator, lambda member: visitors.log_in(self.name, member))
        with self._absence(operator):
            # A member loses its simple tokens in a restart, but learns this one as it catches up.
            visitors.expelled = operator.cluster.until(
                lambda: visitors.log_in(self.name, operator.any_voter()), f"{self.name} to log in"
            )
            if self.is_deleted:
                change = rpcs.USER_DELETE, pb.AuthUserDeleteRequest(name=self.name), {record: ABSENT}
            else:
                request = pb.AuthUserRevokeRoleRequest(name=self.name, role=ROLE)
                change = rpcs.USER_REVOKE_ROLE, request, {record: ()}
            _change(operator, *change, "revocation")


class EnableAuthentication(_Forbidding):
    """Disables it first, if necessary."""

    @staticmethod
    def weight(shape):
        return Expel.weight(shape) / 2

    @classmethod
    def plan(cls, random, shape):
        return cls(*cls._plan_absence(random, shape))

    def __str__(self):
        return f"admit a stranger, enable authentication{self._meanwhile()}"

    def run(self, operator):
        switch_authentication(operator, is_on=False)
        self._wait_until_admitted(operator, lambda _: STRANGER)
        with self._absence(operator):
            switch_authentication(operator, is_on=True, step="revocation")


class DisableAuthentication(Action):
    steps = ("switch",)

    @staticmethod
    def weight(shape):
        return 1 if shape.has_users else 0

    @classmethod
    def plan(cls, random, shape):
        return cls()

    def __str__(self):
        return "disable authentication"

    def run(self, operator):
        switch_authentication(operator, is_on=False, step="switch")
