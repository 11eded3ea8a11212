"""A Kubernetes control plane on a local cluster, and drills.

It builds on `cluster/`, so `__main__.py` hands it to `miniraft cluster` as an extension. In a drill,
`drills/kubelet.py` runs the static pods of all nodes, and `drills/reporter.py` mirrors nodes and pods into
the API server. `drills/terminal/` has the stand-ins for `crictl` and the like, and the functions for the
learner's shell.
"""
