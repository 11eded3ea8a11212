"""Runs one seed, in a process of its own. Prints each action before it runs, then the outcome, as JSON."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import traceback
from pathlib import Path
from random import Random

from miniraft.client import messages as pb
from miniraft.client import rpcs
from tests.lifecycle.actions.base import Operator
from tests.lifecycle.checks import LogCheck, check_cluster
from tests.lifecycle.cluster import MINIRAFT, Cluster, initial_cluster, real_etcd
from tests.lifecycle.disks import LimitedFolder, Tmpfs
from tests.lifecycle.model import Model
from tests.lifecycle.plan import make_plan
from tests.lifecycle.traffic import ROLE, Traffic

_WRITES_AFTER_AN_ACTION = 20


def _tell(**fields):
    print(json.dumps(fields), flush=True)


def _found(operator, names):
    cluster = operator.cluster
    cluster.members = {name: cluster.machine(name) for name in names}
    for member in cluster.members.values():
        member.flags = (f"--initial-cluster={initial_cluster(cluster.members.values())}",)
        member.start()
    for member in cluster.members.values():
        operator.wait_until_serving(member)

    def has_role():
        if ROLE not in member.call(rpcs.ROLE_LIST, pb.AuthRoleListRequest()).roles:
            member.call(rpcs.ROLE_ADD, pb.AuthRoleAddRequest(name=ROLE))
        return True

    cluster.until(has_role, "the role to be added")
    operator.traffic.resume()
    operator.write(100)


def _run(plan, operator):
    check_logs = LogCheck(operator.cluster)
    _found(operator, plan.first_members)
    for number, planned in enumerate(plan.sequence, 1):
        _tell(action=number)
        if planned.is_skipped:
            continue
        operator.interruption = planned.interruption
        planned.action.run(operator)
        operator.write(_WRITES_AFTER_AN_ACTION)
        with operator.traffic.paused():
            check_cluster(operator.cluster, operator.model)
        check_logs()


def main(seed, actions, folder, etcd_folder, has_tmpfs):
    folder, programs = Path(folder), real_etcd(etcd_folder) if etcd_folder else MINIRAFT
    plan, model, failure = make_plan(seed, actions, programs.is_etcd), Model(), None
    with (
        contextlib.closing(
            Cluster(folder, programs, Tmpfs if has_tmpfs else LimitedFolder, plan.flags)
        ) as cluster,
        contextlib.closing(Traffic(cluster, model, seed)) as traffic,
    ):
        try:
            _run(plan, Operator(cluster, model, traffic, Random(seed)))
        except AssertionError as error:
            failure = str(error)
        except Exception:  # noqa: BLE001 (a bug in the tester fails the seed too)
            failure = traceback.format_exc()
    if failure and has_tmpfs:  # the disks end with this process
        subprocess.run(["cp", "-r", "--sparse=always", folder / "disks", folder / "disks-at-the-end"])
    _tell(failure=failure, writes=traffic.acknowledged, processor_seconds=sum(os.times()[:4]))


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # the members end with this process
    main(**json.loads(sys.argv[1]))
