"""The learning aids.

Packages:
    cluster/     `miniraft cluster`: a local cluster with a web UI
    lab/         a Kubernetes control plane on that cluster, and `miniraft drill`
    playground/  a cluster in a browser tab
"""
