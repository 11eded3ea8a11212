"""Stands in for `kubeadm certs`. The real one would work on this machine's /etc/kubernetes."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

from miniraft.certs import CertificateError
from miniraft.learn.lab.drills import pki
from miniraft.learn.lab.drills.terminal.console import Parser, print_table
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from miniraft.learn.lab.drills.site import EtcdNode, Site

_PARSER = Parser(
    "a drill's stand-in has `certs check-expiration` and `certs renew NAME`; `miniraft drill join NODE` "
    "stands for join, and rm for reset",
    values=("--cert-dir", "--kubeconfig", "--config"),
)
# Each certificate and its CA, by kubeadm's names
_CA_NAMES = {
    "apiserver": "ca",
    "apiserver-etcd-client": "etcd-ca",
    "apiserver-kubelet-client": "ca",
    "etcd-healthcheck-client": "etcd-ca",
    "etcd-peer": "etcd-ca",
    "etcd-server": "etcd-ca",
    "front-proxy-client": "front-proxy-ca",
}


def run_kubeadm(site: Site, node: EtcdNode, words: list[str]) -> None:
    """Runs `kubeadm certs check-expiration` or `certs renew` for a node. Raises ClusterError."""
    flags = _PARSER.parse_intermixed_args(words)
    if flags.cert_dir:  # that of any node, as the real kubeadm needed it in a drill
        node = _owner(site, node, flags.cert_dir)
    present = [name for name in _CA_NAMES if _file(node, name).exists()]
    match flags.words:
        case ["certs", "check-expiration"]:
            heads = ("CERTIFICATE", "EXPIRES", "RESIDUAL TIME", "CERTIFICATE AUTHORITY")
            print_table(heads, *((name, *_expiry(node, name), _CA_NAMES[name]) for name in present))
        case ["certs", "renew", target]:
            if target not in (*present, "all"):
                raise ClusterError(
                    f"a drill cannot renew {target!r}; use one of {', '.join(['all', *present])}"
                )
            for name in present if target == "all" else [target]:
                _renew(node, name)
                print(f"certificate {name} renewed")
        case _:
            _PARSER.error()


def _owner(site: Site, current: EtcdNode, directory: str) -> EtcdNode:
    given = Path(directory)
    if given == Path("/etc/kubernetes/pki"):
        return current
    for node in site.nodes:
        if given.resolve() == node.pki.parent:
            return node
    raise ClusterError(f"{directory} is no node's pki directory; leave --cert-dir out")


def _file(node: EtcdNode, name: str) -> Path:
    directory = node.pki if name.startswith("etcd-") else node.pki.parent
    return directory / f"{name.removeprefix('etcd-')}.crt"


def _expiry(node: EtcdNode, name: str) -> tuple[str, str]:
    try:
        end = pki.read_certificates(_file(node, name))[0].not_valid_after_utc
    except ValueError as error:
        return str(error), "<invalid>"
    days = (end - datetime.now(UTC)).days
    return f"{end:%b %d, %Y %H:%M} UTC", f"{days}d" if days >= 0 else "<invalid>"


def _renew(node: EtcdNode, name: str) -> None:
    try:
        pki.renew(_file(node, name), _file(node, _CA_NAMES[name]))
    except CertificateError as error:
        raise ClusterError(f"{name} was not renewed: {error}") from None
