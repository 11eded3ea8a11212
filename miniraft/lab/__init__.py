"""A Kubernetes control plane on a local cluster, and drills."""
