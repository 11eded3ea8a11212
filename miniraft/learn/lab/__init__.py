"""A Kubernetes control plane on a local cluster, and drills.

It builds on `cluster/`, so `__main__.py` hands it to `miniraft cluster` as an extension. In a drill,
`drills/kubelet.py` runs the static pods of all nodes, and `drills/reporter.py` mirrors nodes and pods into
the API server. `drills/terminal/` has the stand-ins for `crictl` and the like, and the functions for the
learner's shell.

docs/learning/kubernetes.md says how the control plane differs from kubeadm's. In addition, the files in
`pki/etcd/` are links to the members' certificates, and the API servers share one `apiserver-…` lease, because
all nodes have one host name.
"""
