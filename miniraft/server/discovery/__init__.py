"""Finds the members of a new cluster, in the DNS or through another etcd."""

from miniraft.client.transport.srv import DiscoveryError

__all__ = ["DiscoveryError"]
