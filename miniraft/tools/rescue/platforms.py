"""Detects a cluster's Kubernetes distribution from its keys. Each stops and restores etcd in its own way."""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable


class Platform(StrEnum):
    """The Kubernetes distribution whose objects a cluster holds."""

    NONE = ""
    KUBEADM = "kubeadm"  # with etcd as a static pod
    K3S = "k3s"
    RKE2 = "rke2"
    OPENSHIFT = "openshift"
    OTHER = "kubernetes"


_KUBEADM = (b"/registry/configmaps/kube-system/kubeadm-config", b"/registry/pods/kube-system/etcd-")
# The first platform that has keys with all its prefixes.
_SIGNS = (
    (Platform.OPENSHIFT, (b"/openshift.io/",)),
    (Platform.RKE2, (b"rke2/", b"/registry/")),
    (Platform.K3S, (b"k3s/", b"/registry/")),
    (Platform.KUBEADM, _KUBEADM),
    (Platform.OTHER, (b"/registry/",)),
    (Platform.OTHER, (b"/kubernetes.io/",)),
    (Platform.OTHER, (b"compact_rev_key",)),  # of every API server, whatever its --etcd-prefix
)


def platform_of(has_prefix: Callable[[bytes], bool]) -> Platform:
    """Returns the platform that the keys indicate. `has_prefix` tells whether any key has a given prefix."""
    return next((platform for platform, prefixes in _SIGNS if all(map(has_prefix, prefixes))), Platform.NONE)
