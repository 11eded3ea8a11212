"""Move a cluster from stacked to external etcd."""

from __future__ import annotations

import re
import shutil
from typing import TYPE_CHECKING

from miniraft.client import prefix
from miniraft.learn.lab.drills import control
from miniraft.learn.lab.drills.drill import AVAILABILITY, Drill
from miniraft.learn.lab.drills.judge import CannotTell, Unsolved
from miniraft.learn.lab.drills.manifest import initial_cluster
from miniraft.learn.lab.drills.pki import new_etcd_ca
from miniraft.learn.lab.drills.site import API_SERVER
from miniraft.learn.lab.drills.stored import history_in, losses

if TYPE_CHECKING:
    from miniraft.learn.lab.drills.stored import History

TEMPLATE = "root/etcd.yaml"
_SECRETS = "namespaces/default/secrets"
_SECRET_KEY = b"/registry/secrets/default/database"
# What Kubernetes creates, updates and deletes by itself, so that the learner cannot lose it
_AUTOMATIC = re.compile(
    rb"/registry/((events|leases|masterleases|peerserverleases|minions)/|pods/kube-system/.*-cp1$"
    rb"|clusterroles/(admin|edit|view)$|servicecidrs/kubernetes$"
    rb"|configmaps/.*/kube-root-ca\.crt$|serviceaccounts/(kube-system/|.*/default$))"
)
_MAX_NAMED_KEYS = 5
_RESTORE = (
    "Stop the API server, and save a snapshot of the etcd on cp1, which must run for that. Then stop the "
    "hosts' members, delete their data directories, and restore the snapshot on each host, with the --name, "
    "--initial-cluster and --initial-advertise-peer-urls of its manifest."
)


class ExternalEtcd(Drill):
    """The learner moves cp1's data to three etcd hosts, which have their own CA or leftover data.

    A snapshot solves it. With the same CA, so does adding the hosts as members and removing cp1.
    """

    title = "Move from stacked to external etcd"
    topic = AVAILABILITY
    order = 90
    causes = ("own-authority", "old-data")
    node_count = 4
    etcd_host_count = 3
    needs_kubernetes = True

    def prepare(self) -> None:
        self.start_control_plane()

    def inject_fault(self) -> None:
        self.progress("preparing the hosts")
        hosts = self.nodes[1:]
        first, *others = (self.site.private / f"pki-{host.name}" for host in hosts)
        if self.site.cause == "own-authority":
            new_etcd_ca(hosts, first)
        else:  # so that the names of the directories tell nothing
            shutil.copytree(self.site.etcd_credentials(self.cp1), first)
        for directory in others:
            shutil.copytree(first, directory)
        for host in hosts:
            self.write_manifest(host.root / TEMPLATE, host, hosts)
            host.manifest.parent.mkdir(exist_ok=True)
        if self.site.cause == "old-data":  # someone has tried the hosts out
            for host in hosts:
                shutil.copy(host.root / TEMPLATE, host.manifest)
            self.judge.expect_serving(hosts)
            self.judge.close()
            for host in hosts:
                host.manifest.unlink()
            control.ask(self.site)
        self.kubernetes.change("POST", f"/api/v1/{_SECRETS}", {"metadata": {"name": "database"}})
        self.judge.wait_for(self._note_secret)

    def _note_secret(self) -> None:
        self.site.facts["uid"] = self.kubernetes.get(f"/api/v1/{_SECRETS}/database")["metadata"]["uid"]

    def task(self) -> str:
        return f"""
            The cluster on the node cp1 keeps its data in the etcd beside its API server. A colleague has
            prepared the hosts etcd1, etcd2 and etcd3: each has certificates, a kubelet, and a manifest to
            begin from in {TEMPLATE}.

            Move the data to an etcd cluster on these three hosts, so that any one of them may fail, and stop
            the etcd on cp1, but keep its data directory. No object may be lost. The API server may be down
            meanwhile.
            """

    def hints(self) -> list[str]:
        return [
            "Stop the API server first, by moving its manifest away, so that nothing is written after your "
            "snapshot. And look into the hosts' var/lib, and at who has signed their certificates.",
            "Restore the same snapshot on each host, with the --name, --initial-cluster and "
            "--initial-advertise-peer-urls of its manifest. Only then start the members.",
            "--etcd-servers takes all three URLs. If the hosts have their own CA, the API "
            "server needs their etcd/ca.crt and apiserver-etcd-client.crt and .key, in one of its volumes.",
        ]

    def solution(self) -> str:
        hosts = self.nodes[1:]
        parked = self.cp1.root / "etc/kubernetes/kube-apiserver.yaml"
        lines = [
            'echo "Stop the API server, so that nothing is written after the snapshot."',
            f"mv cp1/etc/kubernetes/manifests/kube-apiserver.yaml {self.site.short(parked)}",
            "miniraft drill status",
            self.exports(self.cp1),
            "etcdctl snapshot save etcd.db",
            "mv cp1/etc/kubernetes/manifests/etcd.yaml cp1/etc/kubernetes/",
        ]
        for host in hosts:
            data = self.site.short(host.data)
            if self.site.cause == "old-data":
                lines.append(f"rm -r {data}")
            lines += [
                f"etcdutl snapshot restore etcd.db --data-dir {data} --name {host.name} \\",
                f"    --initial-advertise-peer-urls {host.peer_url} \\",
                f"    --initial-cluster {initial_cluster(hosts)}",
                f"cp {host.name}/{TEMPLATE} {self.site.short(host.manifest)}",
            ]
        if self.site.cause == "own-authority":
            lines += [
                'echo "The hosts have their own CA."',
                "cp etcd1/etc/kubernetes/pki/etcd/ca.crt cp1/etc/kubernetes/pki/etcd/",
                *(
                    f"cp etcd1/etc/kubernetes/pki/apiserver-etcd-client.{extension} cp1/etc/kubernetes/pki/"
                    for extension in ("crt", "key")
                ),
            ]
        urls = ",".join(host.client_url for host in hosts)
        lines += [
            self.sed(parked, ("--etcd-servers=.*", f"--etcd-servers={urls}")),
            f"mv {self.site.short(parked)} cp1/etc/kubernetes/manifests/",
            "until kubectl get secret database; do sleep 2; done",
        ]
        return "\n".join(lines)

    def check(self) -> str:
        hosts = self.nodes[1:]
        self.judge.expect_serving(hosts)
        for host in hosts:
            stored = self.judge.client(host).get(_SECRET_KEY, serializable=True)
            if stored is None or self.site.facts["uid"].encode() not in stored.value:
                raise Unsolved(
                    f"The etcd on {host.name} lacks the cluster's objects, such as the Secret `database`. "
                    f"{_RESTORE}"
                )
            voters = {
                url for member in self.judge.members(host) if not member.isLearner for url in member.peerURLs
            }
            if self.cp1.peer_url in voters:
                raise Unsolved("cp1 is still a member, and counts towards the majority. Remove it.")
            if voters != {host.peer_url for host in hosts}:
                raise Unsolved(
                    f"The hosts are not one cluster of three: {host.name} knows as voting members only "
                    f"{', '.join(sorted(voters))}. If one is a learner, promote it. Otherwise, move the data "
                    f"again. {_RESTORE}"
                )
        pod = self.judge.pod(self.cp1, API_SERVER)
        used = self.kubernetes.members_of(pod).values()
        if self.cp1 in used:
            raise Unsolved("The API server's --etcd-servers still names the etcd on cp1, not the hosts.")
        if missing := [host.name for host in hosts if host not in used]:
            raise Unsolved(
                f"--etcd-servers lacks {' and '.join(missing)}. The API server uses only the members that "
                "are named there, so it would fail although etcd has a majority."
            )
        if self.judge.containers()[self.cp1.name].state != control.ABSENT:
            raise Unsolved("etcd still runs on cp1. Move its manifest out of the manifests directory.")
        ca = self.cp1.pki / "ca.crt"
        is_untouched = pod.host_paths.get("etcd-cafile") == ca and not self.has_changed(ca)
        if is_untouched and "etcd-cafile" in self.kubernetes.etcd_problems(pod):
            raise Unsolved(
                "The hosts have the data, but the API server cannot use them. Its log says why: "
                f"`miniraft drill logs {API_SERVER}`"
            )
        self.kubernetes.expect_ready([self.cp1], [API_SERVER])
        self.expect_controllers_unharmed()
        achieved = "The API server uses all three hosts, which are one cluster."
        left_behind = history_in(self.cp1.data)
        if _SECRET_KEY not in left_behind.records:  # also if an empty etcd has run there since
            raise CannotTell(
                f"{achieved} But {self.site.short(self.cp1.data)} no longer has the old data, so nothing "
                "shows whether an object was lost. Keep old data until you have checked its copy. If you "
                f"have moved that directory, put it back. Otherwise {self.judge.begin_again}"
            )
        self._expect_moved(left_behind)
        return f"{achieved} They have every object that cp1 had, with its last change."

    def _expect_moved(self, left_behind: History) -> None:
        """Raises Unsolved if the hosts lack an object, a change or a deletion that cp1 had."""
        moved = self.judge.client(self.nodes[1]).get_range(prefix("/registry/"))
        lost = losses(left_behind, {pair.key: (pair.value, pair.mod_revision) for pair in moved})
        findings = []
        for keys, words in (
            (lost.missing, "The hosts lack {} of the objects that cp1 had: {}."),
            (lost.outdated, "The hosts lack the last change of {} of the objects: {}."),
            (lost.revived, "The hosts still have {} of the objects that were deleted on cp1: {}."),
        ):
            if objects := [
                key for key in keys if key.startswith(b"/registry/") and not _AUTOMATIC.match(key)
            ]:
                names = b", ".join(objects[:_MAX_NAMED_KEYS]).decode(errors="replace")
                findings.append(words.format(len(objects), names))
        if findings:
            raise Unsolved(
                f"{' '.join(findings)} A snapshot has nothing that happened after it. Make these changes "
                f"again, or repeat the move. {_RESTORE}"
            )
