"""Shared parts of the drills that restore a snapshot on one node."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from miniraft.learn.lab.drills.pod import data_inode
from miniraft.learn.lab.drills.site import NODE_DIRECTORIES
from miniraft.learn.lab.drills.stored import history_in

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.learn.lab.drills.drill import Drill
    from miniraft.learn.lab.drills.site import EtcdNode
    from miniraft.learn.lab.drills.stored import Records

RESTORED = "cp1/var/lib/etcd-restored"
# A step of the solutions. `sed -i` differs between systems, and may leave a copy for the kubelet to run.
POINT_THE_MANIFEST = """\
echo "Only the hostPath of etcd-data changes: the container sees the new directory at the old mountPath."
sed '/ path: /s|/var/lib/etcd$|&-restored|' cp1/etc/kubernetes/manifests/etcd.yaml > etcd.yaml
mv etcd.yaml cp1/etc/kubernetes/manifests/etcd.yaml"""


def how_to_restore(drill: Drill, is_wanted: Callable[[Records], bool], snapshot: str) -> str:
    """Returns the next step towards serving the wanted data on cp1, judging by the data directories.

    `is_wanted` recognises that data among a directory's keys. `snapshot` says what is to be restored.
    """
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
    for directory in directories:
        if directory != used and is_wanted(history_in(directory).records):
            return (
                f"etcd uses {site.short(used)}, not {site.short(directory)}. What decides is the hostPath of "
                f"the volume that is mounted at --data-dir: set it to {_host_path(node, directory)}"
            )
    step = f"Restore {snapshot} into a new directory, and change the manifest afterwards."
    if used == node.data:
        return f"etcd still uses {site.short(used)}, and the snapshot has not been restored elsewhere. {step}"
    return f"The snapshot was not restored into {site.short(used)} before etcd started there. {step}"


def _host_path(node: EtcdNode, directory: Path) -> str:
    """Returns the hostPath that leads to a directory. Only NODE_DIRECTORIES can be named as on the node."""
    as_on_node = node.as_in_manifest(directory)
    is_mapped = any(map(Path(as_on_node).is_relative_to, NODE_DIRECTORIES))
    return as_on_node if is_mapped else str(directory)
