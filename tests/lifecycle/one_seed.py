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

from tests.lifecycle.actions.access import add_root_and_roles, switch_authentication
from tests.lifecycle.actions.base import Operator
from tests.lifecycle.checks import LogCheck, check_cluster
from tests.lifecycle.cluster import MINIRAFT, OperatedCluster, initial_cluster, planted, real_etcd
from tests.lifecycle.disks import LimitedDirectory, Tmpfs
from tests.lifecycle.model import Model
from tests.lifecycle.plan import make_plan
from tests.lifecycle.security import Keys
from tests.lifecycle.traffic import Traffic
from tests.lifecycle.visitors import Visitors

_WRITES_AFTER_AN_ACTION = 20


def _tell(**fields):
    print(json.dumps(fields), flush=True)


def _bootstrap(operator, plan):
    cluster = operator.cluster
    cluster.members = {name: cluster.machine(name) for name in plan.first_members}
    for member in cluster.members.values():
        member.flags = (f"--initial-cluster={initial_cluster(cluster.members.values())}",)
        member.start()
    for member in cluster.members.values():
        operator.wait_until_serving(member)
    add_root_and_roles(operator)
    switch_authentication(operator, plan.security.begins_with_authentication)
    operator.traffic.resume()
    operator.write(100)


def _run(plan, operator):
    check_logs = LogCheck(operator.cluster)
    _bootstrap(operator, plan)
    for number, planned in enumerate(plan.sequence, 1):
        _tell(action=number)
        if planned.why_skipped:
            continue
        operator.interruption = planned.interruption
        planned.action.run(operator)
        operator.write(_WRITES_AFTER_AN_ACTION)
        with operator.traffic.paused():
            check_cluster(operator.cluster, operator.model)
            operator.visitors.check(operator.any_voter())
        check_logs()


def main(seed, actions, directory, etcd_directory, is_etcd, has_tmpfs, bug, self_heal):
    directory, etcd = Path(directory), real_etcd(etcd_directory) if etcd_directory else None
    programs = etcd if is_etcd else planted(bug) if bug else MINIRAFT
    plan, model, failure = make_plan(seed, actions, is_etcd, bool(etcd), self_heal), Model(), None
    disk_type, keys = Tmpfs if has_tmpfs else LimitedDirectory, Keys(directory / "keys", plan.security)
    with (
        contextlib.closing(OperatedCluster(directory, programs, disk_type, plan.flags, keys)) as cluster,
        contextlib.closing(Traffic(cluster, model, seed)) as traffic,
        contextlib.closing(Visitors(cluster, model)) as visitors,
    ):
        cluster.on_start = visitors.knock_at_starting
        try:
            _run(plan, Operator(cluster, model, traffic, visitors, Random(seed), etcd))
        except AssertionError as error:
            failure = str(error)
        except Exception:  # noqa: BLE001 (a bug in the tester fails the seed too)
            failure = traceback.format_exc()
    if failure and has_tmpfs:  # the disks end with this process
        subprocess.run(["cp", "-r", "--sparse=always", directory / "disks", directory / "disks-at-the-end"])
    seconds = sum(os.times()[:4])
    _tell(failure=failure, writes=traffic.acknowledged, refusals=visitors.refused, cpu_seconds=seconds)


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # the members end with this process
    main(**json.loads(sys.argv[1]))
