"""Finds the members of a new cluster, in the DNS or through another etcd."""


class DiscoveryError(Exception):
    """Discovery failed. The message says why, and what to do."""
