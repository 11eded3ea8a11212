"""A Kubernetes control plane on a local cluster, and drills.

It builds on `cluster/`, so `__main__.py` hands it to `miniraft cluster` as an extension. In a drill,
`drills/kubelet.py` runs the static pods of all nodes, and `drills/reporter.py` mirrors nodes and pods into
the API server. `drills/terminal/` has the stand-ins for `crictl` and the like, and the functions for the
learner's shell.

The control plane of `miniraft cluster --kubernetes` differs from kubeadm's in these ways:

- There is no `manifests/`; `ps` shows each component's flags.
- The files in `pki/etcd/` are links to the members' certificates, whose peer traffic has its own CA.
- The user of `admin.conf` is in the group `system:masters`, like that of kubeadm's `super-admin.conf`.
- All nodes have one host name, so the lease holders differ only by their random part, and the API servers
  share one `apiserver-…` lease.
- A member that is added while the cluster runs gets its node at the next start.
"""
