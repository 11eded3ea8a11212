"""Free a database that has reached its quota."""

from __future__ import annotations

import contextlib
import secrets

from miniraft.client.errors import NoSpaceError
from miniraft.learn.lab.drills.drill import TROUBLESHOOTING, Drill
from miniraft.learn.lab.drills.judge import NotYet, Unsolved

QUOTA_BYTES = 8 << 20
_VALUE_BYTES = 128 << 10


class Quota(Drill):
    """One key's history has filled the database. The learner compacts, defragments and disarms the alarm."""

    title = "Free a database that has reached its quota"
    topic = TROUBLESHOOTING
    order = 40
    node_count = 3

    def prepare(self) -> None:
        self.start_cluster(self.nodes, {"quota-backend-bytes": QUOTA_BYTES})
        self.put_keys()
        self.progress("filling the database")
        client = self.judge.client(self.cp1).idempotent()  # a late put only writes the same filler again
        value = secrets.token_urlsafe(_VALUE_BYTES)[:_VALUE_BYTES]  # random, so that it cannot be compressed
        with contextlib.suppress(NoSpaceError):
            while True:
                client.put("/reports/latest", value)
        self.judge.wait_for(self._expect_alarm)
        self.site.facts["revision"] = client.maintenance.status().revision

    def _expect_alarm(self) -> None:
        if not self.judge.client(self.cp1).maintenance.alarms():
            raise NotYet("the alarm has not been raised")

    def task(self) -> str:
        return """
            The etcd cluster on cp1, cp2 and cp3 refuses every write with `database space exceeded`. A program
            that rewrote one key again and again has been stopped.

            Make the cluster accept writes again, with each member's database below half of the quota. Do not
            raise the quota, and keep every key under /registry.
            """

    def hints(self) -> list[str]:
        return [
            "Look at `etcdctl endpoint status --cluster -w table` and `etcdctl alarm list`. The endpoints "
            "and certificates are in the manifests.",
            "etcd keeps every old value until it is compacted, and its file does not shrink until it is "
            "defragmented. `endpoint status -w json` shows the current revision.",
            "A compaction reaches all members, `defrag` only the endpoints that you name. The alarm stays "
            "until you disarm it.",
        ]

    def solution(self) -> str:
        return f"""
            {self.exports(self.cp1)}
            REVISION=$(etcdctl endpoint status -w json | grep -o '"revision":[0-9]*' | cut -d: -f2)
            etcdctl compaction --physical $REVISION
            etcdctl defrag --cluster
            etcdctl alarm disarm
            """

    def check(self) -> str:
        self.judge.expect_serving(self.nodes)
        for node in self.nodes:
            if self.judge.pod(node).flags.get("quota-backend-bytes") != QUOTA_BYTES:
                raise Unsolved(f"The quota of {node.name} has changed; it must stay at {QUOTA_BYTES} bytes.")
        self.judge.expect_keys(self.cp1)
        sizes = {node.name: self.judge.client(node).maintenance.status().db_size for node in self.nodes}
        if large := [name for name, size in sizes.items() if size > QUOTA_BYTES / 2]:
            compacted = self.judge.client(self.cp1).maintenance.hash_keyspace().compact_revision
            if compacted < self.site.facts["revision"]:
                raise Unsolved(
                    "The database is still full of old revisions, so the alarm would soon be back. They have "
                    "to be compacted, up to the current revision."
                )
            raise Unsolved(
                f"The history is compacted, but the database file is still large on {', '.join(large)}: "
                f"{sizes[large[0]] / 2**20:.1f} of {QUOTA_BYTES >> 20} MiB. Defragment each member."
            )
        if self.judge.client(self.cp1).maintenance.alarms():
            raise Unsolved("There is free space now, but writes are refused until the alarm is disarmed.")
        return "All three members have free space again, and no alarm is raised."
