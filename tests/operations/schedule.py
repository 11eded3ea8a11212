"""Does to a deployment what operators do, and checks after each operation that the applications go on."""

import contextlib
import itertools
import time

from miniraft.client import Client, EtcdError, prefix
from miniraft.client.watches.liveness import PROBE_INTERVAL_SECONDS
from tests.client.clusters import BlockingAsyncClient
from tests.operations.application import QUIET_KEY, Application, history_problems
from tests.operations.deployment import HOME, LOGIN, Deployment
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import launch
from tests.support.real_etcd import real_binary
from tests.support.waiting import until

OPERATIONS = (
    *("idle", "burst_of_jobs", "delete_job_locks"),
    *("rolling_restart", "kill", "pause", "move_leader", "defragment", "compact"),
    *("expire_tokens", "rotate_certificates", "replace_members"),
)
_CONTROL_LOCKS = 6  # of etcdctl: if it keeps them all, it does so reliably
_SOLE_PAUSE_SECONDS = 3


def run(program, size, route, directory, *, ttl, conditions=(), report=print):
    """Runs all operations on one kind of deployment. Raises AssertionError."""
    holders = {}
    with (
        Deployment(program, directory, size, route, conditions) as deployment,
        Application(Client, deployment, ttl, holders) as with_threads,
        Application(BlockingAsyncClient, deployment, ttl, holders) as with_asyncio,
        contextlib.closing(ControlLocks(deployment, ttl)) as controls,
    ):
        applications = with_threads, with_asyncio
        operator = Operator(deployment, applications, ttl)
        operator.wait_for_all_roles()
        for operation in OPERATIONS:
            began = time.monotonic()
            controls.acquire()
            getattr(operator, operation)()
            operator.wait_for_all_roles()
            lost = [reason for application in applications for reason in application.hold_locks()]
            controls.wait_until_losses_are_noticed()
            seconds = time.monotonic() - began
            report(f"{operation:<20}{seconds:3.0f} s; locks lost: {len(lost)}, by etcdctl: {controls.lost}")
            for reason in set(lost):
                report(f"    {reason}")
            assert controls.lost or not lost, f"{operation} ended locks, but none of etcdctl's: {lost}"
        for application in applications:
            assert not application.turns["waiter"], "a lock was acquired while it was taken"
            application.free_the_waiter()
        operator.wait_for(lambda: [app.name for app in applications if not app.turns["waiter"]])
    for application in applications:
        problems = [*application.problems, *history_problems(application.events, application.outcomes)]
        assert not problems, problems


class ControlLocks:
    """Processes of the real `etcdctl lock`, which exit when they lose their lock."""

    def __init__(self, deployment, ttl):
        urls = deployment.endpoints if deployment.proxy else map(deployment.client_url, deployment.ports)
        self._command = [str(real_binary("etcdctl")), f"--endpoints={','.join(urls)}", "--dial-timeout=60s"]
        self._command += [f"--{name}={file}" for name, file in deployment.tls.items()]
        self._command += ["lock", f"--ttl={ttl}"]
        self._logs = (deployment.directory / f"control-{number}.log" for number in itertools.count())
        self._deployment = deployment
        self._processes = {}  # by the name of their lock

    @property
    def lost(self):
        return sum(process.poll() is not None for process in self._processes.values())

    def acquire(self):
        self._processes = {
            name: process for name, process in self._processes.items() if process.poll() is None
        }
        for log in itertools.islice(self._logs, _CONTROL_LOCKS - len(self._processes)):
            log.touch()
            self._processes[log.stem] = launch([*self._command, log.stem], log)
            until(lambda log=log: f"{log.stem}/" in log.read_text(), log.read_text)

    def wait_until_losses_are_noticed(self):
        """etcdctl learns only at its next renewal that its lease was revoked. Our locks watch their keys."""
        for name, process in self._processes.items():
            if not self._deployment.client.get_range(prefix(f"{name}/")).total:
                process.wait(PATIENCE_SECONDS)

    def close(self):
        for process in self._processes.values():
            process.kill()
            process.wait()


class Operator:
    def __init__(self, deployment, applications, ttl):
        self.deployment = deployment
        self.applications = applications
        self.ttl = ttl

    def wait_for(self, stragglers):
        """Waits until `stragglers()` is empty. Fails as soon as a role has."""

        def is_done():
            problems = [problem for application in self.applications for problem in application.problems]
            assert not problems, "\n".join(problems)
            return not stragglers()

        until(is_done, lambda: str(stragglers()), 2 * PATIENCE_SECONDS)

    def wait_for_readers(self):
        """Waits until every writer, watch and mirror has passed a new revision, and returns that."""
        revision = self.deployment.put("mark", "")
        self.wait_for(lambda: [name for app in self.applications for name in app.behind(revision)])
        return revision

    def wait_for_all_roles(self):
        roles = itertools.product(self.applications, ("lock", "election", "observer"))
        turns = [(app, role, app.turns[role]) for app, role in roles]
        self.wait_for_readers()
        self.wait_for(lambda: [(app.name, role) for app, role, count in turns if app.turns[role] == count])
        revision = self.deployment.put(QUIET_KEY, "")
        mirrors = [application.quiet for application in self.applications]
        self.wait_for(
            lambda: [f"quiet mirror ({mirror.trouble})" for mirror in mirrors if mirror.revision < revision]
        )

    # The operations -------------------------------------------------------------------------------
    def idle(self):
        """Until the quiet mirrors have been probed, with tokens that have expired."""
        time.sleep(PROBE_INTERVAL_SECONDS + 1)

    def burst_of_jobs(self):
        for application in self.applications:
            application.burst_of_jobs()

    def delete_job_locks(self):
        self.deployment.client.idempotent().delete(prefix(f"{HOME}jobs/"))

    def rolling_restart(self):
        for name in self.deployment.members:
            self.deployment.processes[name].terminate()
            self.deployment.processes[name].wait(PATIENCE_SECONDS)
            self._start(name)

    def kill(self):
        leader = self.deployment.wait_for_leader()
        self.deployment.kill(leader)
        if len(self.deployment.members) > 1:
            self.wait_for_readers()
        self._start(leader)

    def pause(self):
        """A follower and then the leader, each for longer than the TTL. A sole member only briefly."""
        leader = self.deployment.wait_for_leader()
        followers = self._others(leader)
        for name in [*followers[:1], leader]:
            self.deployment.pause(name)
            time.sleep(self.ttl + 1 if followers else _SOLE_PAUSE_SECONDS)
            if followers:
                self.wait_for_readers()
                # Before it resumes: etcd's old leader then revokes the leases that it takes for expired.
                lost = [lock.trouble for app in self.applications for lock in app.locks if lock.lost]
                assert not lost, f"locks were lost while {name} was paused: {lost}"
            self.deployment.resume(name)
            self.deployment.catch_up()
        if followers and self.deployment.program != "miniraft":
            self._wait_for_revocations(leader)

    def move_leader(self):
        """A sole member hands over in `replace_members`."""
        for name in self._others(self.deployment.wait_for_leader()):
            self._make_leader(name)
            self.wait_for_readers()

    def defragment(self):
        for name in self.deployment.members:
            self.deployment.at(name).maintenance.defragment()

    def compact(self):
        self.deployment.client.compact(self.wait_for_readers(), physical=True)

    def expire_tokens(self):
        """Idle tokens expire all the time. Setting the password ends the simple ones in use too."""
        self.deployment.client.idempotent().auth.change_password(LOGIN["user"], LOGIN["password"])

    def rotate_certificates(self):
        self.deployment.issue_certificates()
        if self.deployment.route == "nginx":
            self.deployment.proxy.reload()
        time.sleep(1)  # clients look at their files once a second

    def replace_members(self):
        """All of them, at new addresses."""
        for old, new in list(zip(self.deployment.members, self.deployment.spares, strict=True)):
            self._add(new)
            self._remove(old, new)
            self.wait_for_readers()
        # Until now, a lock could live on a renewal from an old member.
        locks = [lock for application in self.applications for lock in application.locks]
        periods = [(lock, lock._ticket._valid_period) for lock in locks]
        self.wait_for(
            lambda: [
                lock.key for lock, period in periods if lock._ticket._valid_period == period and not lock.lost
            ]
        )

    # ----------------------------------------------------------------------------------------------
    def _others(self, name):
        return [other for other in self.deployment.members if other != name]

    def _start(self, name):
        self.deployment.start(name)
        self.deployment.catch_up()
        self.wait_for_readers()

    def _wait_for_revocations(self, old_leader):
        """Waits until a resumed etcd leader has stopped revoking leases, and the locks have noticed.

        It proposes 16 revocations at a time. Those from before it steps down are dropped, and time out after
        6 s. The rest then go to the new leader, and would end locks during a later operation.
        """
        until(
            lambda: not self.deployment.metric(old_leader, "etcd_server_proposals_pending"),
            f"{old_leader} has pending proposals",
        )
        locks = [lock for application in self.applications for lock in application.locks]
        revoked = [lock for lock in locks if self.deployment.client.get(lock.key) is None]
        self.wait_for(lambda: [lock.key for lock in revoked if not lock.lost])

    def _listed(self, name):
        url = self.deployment.peer_urls[name]
        members = self.deployment.client.cluster.members()
        return next((member for member in members if url in member.peer_urls), None)

    def _change(self, request, is_done):
        """Repeats a change of the cluster, which it refuses until it is ready for it."""
        errors = []

        def attempt():
            try:
                request()
            except EtcdError as error:
                errors.append(error)
            return is_done()

        until(lambda: is_done() or attempt(), lambda: repr(errors[-1:]))

    def _make_leader(self, name):
        deployment, member_id = self.deployment, self._listed(name).id
        self._change(
            lambda: deployment.at(deployment.wait_for_leader()).cluster.move_leader(member_id),
            lambda: deployment.leader() == name,
        )

    def _add(self, name):
        deployment, cluster = self.deployment, self.deployment.client.cluster
        self._change(
            lambda: cluster.add([deployment.peer_urls[name]], learner=True), lambda: self._listed(name)
        )
        deployment.catch_up()
        deployment.members.append(name)
        deployment.start(name)
        self._change(
            lambda: cluster.promote(self._listed(name).id), lambda: not self._listed(name).is_learner
        )
        deployment.catch_up()
        if not deployment.proxy:
            clients = [client for app in self.applications for client in (app.client, app.reader)]
            url = deployment.client_url(name)
            self.wait_for(lambda: [client.endpoints for client in clients if url not in client.endpoints])

    def _remove(self, name, successor):
        deployment, member_id = self.deployment, self._listed(name).id
        self._make_leader(successor)
        self._change(
            lambda: deployment.at(successor).cluster.remove(member_id), lambda: not self._listed(name)
        )
        self.wait_for_readers()
        deployment.members.remove(name)
        deployment.kill(name)
