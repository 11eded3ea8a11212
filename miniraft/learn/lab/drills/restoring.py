"""Shared parts of the drills that restore a snapshot on one node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.datadir.layout import keyspace_file
from miniraft.learn.lab.drills.pod import data_inode

if TYPE_CHECKING:
    from miniraft.learn.lab.drills.drill import Drill

RESTORED = "cp1/var/lib/etcd-restored"
# A step of the solutions. `sed -i` differs between systems, and may leave a copy for the kubelet to run.
POINT_THE_MANIFEST = """\
echo "Only the hostPath of etcd-data changes: the container sees the new directory at the old mountPath."
sed '/ path: /s|/var/lib/etcd$|&-restored|' cp1/etc/kubernetes/manifests/etcd.yaml > etcd.yaml
mv etcd.yaml cp1/etc/kubernetes/manifests/etcd.yaml"""


def why_not_restored(drill: Drill) -> str:
    """Explains why cp1 serves something other than the snapshot, judging by the directories."""
    site, node = drill.site, drill.cp1
    pod = drill.judge.pod(node)
    used = pod.host_paths["data-dir"]
    if data_inode(pod) != drill.judge.containers()[node.name].data_inode:
        return (
            f"{site.short(used)} was replaced while etcd was running, and etcd still has the old files open. "
            f"Start it again: miniraft drill restart {node.name}"
        )
    found = sorted(site.directory.rglob("member/snap"))
    directories = [path.parent.parent for path in found if not path.is_relative_to(site.private)]
    others = [
        directory
        for directory in directories
        if directory not in (used, node.data) and keyspace_file(directory).exists()
    ]
    if others:
        return (
            f"etcd uses {site.short(used)}, not {site.short(others[0])}. What decides is the hostPath of the "
            "volume that is mounted at --data-dir."
        )
    if used == node.data:
        return f"etcd still uses {site.short(used)}, and the drill has no restored data directory."
    return (
        f"Nothing was restored into {site.short(used)} before etcd started there. A restore needs a "
        "directory that is empty or new: restore into another one first, and change the manifest afterwards."
    )
