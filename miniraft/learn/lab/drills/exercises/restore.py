"""Restore a snapshot, and point the static pod at the new directory."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.client import prefix
from miniraft.learn.lab.drills.drill import BACKUP, Drill
from miniraft.learn.lab.drills.judge import Unsolved
from miniraft.learn.lab.drills.restoring import POINT_THE_MANIFEST, RESTORED, how_to_restore

if TYPE_CHECKING:
    from miniraft.learn.lab.drills.stored import Records

FILE = "cp1/opt/backup/etcd.db"


class Restore(Drill):
    """The learner restores a snapshot. Putting the keys back does not pass: their revisions would differ."""

    title = "Restore a snapshot, and point the manifest at it"
    topic = BACKUP
    order = 20

    def prepare(self) -> None:
        self.start_cluster([self.cp1])
        self.put_keys()
        self.save_snapshot(self.site.directory / FILE)
        client = self.judge.client(self.cp1)
        self.site.facts["revisions"] = self._revisions()
        client.delete(prefix("/registry/secrets/"))
        client.put("/registry/configmaps/shop/settings", "{}")

    def task(self) -> str:
        return f"""
            A script has deleted all Secrets from the etcd on the node cp1, and overwritten other keys. A
            snapshot from before that is in {FILE}.

            Restore it into a new data directory, such as {RESTORED}, and make etcd's static
            pod serve that data.
            """

    def hints(self) -> list[str]:
        return [
            "A restore talks to no server and needs no certificates: it makes a data directory from the "
            "file. See `etcdutl snapshot restore --help`.",
            "Restore first, into a directory that does not exist. Then edit "
            "cp1/etc/kubernetes/manifests/etcd.yaml; the kubelet starts the pod again when you save it.",
            "The manifest has the data directory three times. --data-dir and mountPath are inside the "
            "container, and must agree. Only the hostPath under `volumes` is a directory of the node.",
        ]

    def solution(self) -> str:
        return f"etcdutl snapshot restore {FILE} --data-dir {RESTORED}\n{POINT_THE_MANIFEST}"

    def check(self) -> str:
        self.judge.expect_serving([self.cp1])
        if lost := self.judge.lost_keys(self.cp1):
            raise self._not_restored(f"etcd does not have the snapshot's {lost[-1]}.")
        if not self.site.facts["revisions"].items() <= self._revisions().items():
            raise self._not_restored("The keys were written anew, but a restore keeps their revisions.")
        return "etcd serves the snapshot's data from a volume, so it keeps it after a restart too."

    def _not_restored(self, symptom: str) -> Unsolved:
        return Unsolved(f"{symptom} {how_to_restore(self, self._is_restored, FILE)}")

    def _is_restored(self, records: Records) -> bool:
        revisions = {key.decode(errors="replace"): record.mod_revision for key, record in records.items()}
        return bool(self.site.facts["revisions"].items() <= revisions.items())

    def _revisions(self) -> dict[str, int]:
        pairs = self.judge.client(self.cp1).get_range(prefix("/registry/"))
        return {pair.key.decode(errors="replace"): pair.mod_revision for pair in pairs}
