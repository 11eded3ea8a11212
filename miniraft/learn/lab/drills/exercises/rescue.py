"""Save the data of an only member whose database is damaged."""

from __future__ import annotations

from miniraft.datadir.layout import keyspace_file
from miniraft.learn.lab.drills import control
from miniraft.learn.lab.drills.drill import BEYOND, Drill
from miniraft.learn.lab.drills.judge import Unsolved
from miniraft.learn.lab.drills.restoring import POINT_THE_MANIFEST, RESTORED, how_to_restore

OLD_SNAPSHOT = "cp1/opt/backup/last-week.db"
_AFTER_BACKUP = ("/registry/deployments/shop/search", "/registry/secrets/shop/search")
_ZEROS_BYTES = 32 << 10  # both meta pages, whatever their size


class Rescue(Drill):
    """The only member's database is damaged. The learner recovers its keys with `miniraft rescue`.

    The backup lacks the latest keys, but the member's log has them all.
    """

    title = "Save the data of an etcd that does not start"
    topic = BEYOND
    order = 27

    def prepare(self) -> None:
        self.start_cluster([self.cp1])
        self.put_keys()
        self.save_snapshot(self.site.directory / OLD_SNAPSHOT)
        self.put_keys(_AFTER_BACKUP)
        self.progress("cutting the power")
        self.judge.close()
        manifest = self.cp1.manifest.read_bytes()
        self.cp1.manifest.unlink()
        control.ask(self.site)
        with keyspace_file(self.cp1.data).open("r+b") as database:
            database.write(bytes(_ZEROS_BYTES))
        self.cp1.manifest.write_bytes(manifest)
        control.ask(self.site)

    def task(self) -> str:
        return f"""
            The node cp1 has lost power, and since then its etcd, the only member, does not start. The last
            backup is {OLD_SNAPSHOT}.

            Make etcd serve again, without losing a key. This takes `miniraft rescue`.
            """

    def hints(self) -> list[str]:
        return [
            "Before anything else, copy cp1/var/lib/etcd. Then read why it fails: `miniraft drill logs cp1`.",
            "Every write is in the member's log before it is in its database. `miniraft rescue` on the copy "
            "says what is damaged, and whether the rest is complete.",
            f"With --output it writes a snapshot. Restore it into {RESTORED}, and point the manifest there.",
        ]

    def solution(self) -> str:
        return (
            "mkdir etcd-copy && cp -R cp1/var/lib/etcd/. etcd-copy\n"
            "miniraft rescue etcd-copy --output rescued.db\n"
            f"etcdutl snapshot restore rescued.db --data-dir {RESTORED}\n{POINT_THE_MANIFEST}"
        )

    def check(self) -> str:
        self.judge.expect_serving([self.cp1])
        if lost := self.judge.lost_keys(self.cp1):
            symptom = f"etcd lacks {len(lost)} keys, such as {lost[0]}."
            if set(lost) <= set(_AFTER_BACKUP):
                symptom = f"{lost[0]} is missing. It is newer than the backup."
            snapshot = "the snapshot that `miniraft rescue --output` makes of the damaged files"
            raise Unsolved(f"{symptom} {how_to_restore(self, self.judge.has_all_keys, snapshot)}")
        return "etcd serves every key, also those that no backup had."
