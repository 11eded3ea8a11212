"""Save a snapshot, with the endpoint and certificates that the manifest names."""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING

from miniraft.common.progress import no_progress
from miniraft.etcd_files.snapshot.contents import BoltContents
from miniraft.learn.lab.drills.drill import BACKUP, Drill
from miniraft.learn.lab.drills.judge import Unsolved
from miniraft.learn.lab.drills.stored import READ_ERRORS, history_of

if TYPE_CHECKING:
    from pathlib import Path

FILE = "cp1/opt/backup/etcd.db"


class Backup(Drill):
    """The learner saves a snapshot of cp1. An older snapshot in the same directory does not count."""

    title = "Back up etcd, with the TLS flags from its manifest"
    topic = BACKUP
    order = 10

    def prepare(self) -> None:
        self.start_cluster([self.cp1])
        self.put_keys()
        self.save_snapshot((self.site.directory / FILE).with_name("last-week.db"))
        self.put_keys(["/registry/deployments/shop/search"])

    def task(self) -> str:
        return f"""
            etcd runs as a static pod on the node cp1, and accepts only clients with a certificate.

            Save a snapshot of its present data to {FILE}. Keep etcd running.
            """

    def hints(self) -> list[str]:
        return [
            "All that a client needs is named in cp1/etc/kubernetes/manifests/etcd.yaml.",
            "`etcdctl snapshot save FILE` needs --endpoints, --cacert, --cert and --key.",
            "They match the manifest's --listen-client-urls, --trusted-ca-file, --cert-file and --key-file. "
            "pki/ca.crt is the Kubernetes CA; etcd has its own, in pki/etcd.",
        ]

    def solution(self) -> str:
        return f"""
            grep -E 'listen-client|-file' cp1/etc/kubernetes/manifests/etcd.yaml
            etcdctl snapshot save {FILE} --endpoints={self.cp1.client_url} \\
                --cacert=cp1/etc/kubernetes/pki/etcd/ca.crt \\
                --cert=cp1/etc/kubernetes/pki/etcd/server.crt --key=cp1/etc/kubernetes/pki/etcd/server.key
            etcdutl snapshot status {FILE} -w table
            """

    def check(self) -> str:
        self.judge.expect_serving([self.cp1])
        file = self.site.directory / FILE
        if not file.is_file():
            raise Unsolved(
                f"There is no file {FILE}. If `snapshot save` failed or hung, compare its endpoint and "
                "certificates with those in the manifest: etcd has its own CA."
            )
        try:
            pairs = _pairs(file)
        except READ_ERRORS:
            raise Unsolved(
                f"{FILE} is not a whole snapshot: it does not end with the hash of its contents. A copy of "
                "member/snap/db has none, and may lack the last writes. Ask the member for a snapshot."
            ) from None
        if missing := self.judge.missing_from(pairs):
            self.judge.expect_keys(self.cp1)  # or a new snapshot would lack them too
            raise Unsolved(
                f"{FILE} is an older snapshot, or another cluster's: it lacks {missing[0]}. Save a new one."
            )
        return "The snapshot is whole and has all keys."


def _pairs(file: Path) -> dict[bytes, bytes]:
    """Returns the keys and values of a whole snapshot. Raises one of READ_ERRORS."""
    with closing(BoltContents(file)) as contents:
        contents.verify_hash(no_progress)
        return {key: record.value for key, record in history_of(contents).records.items()}
