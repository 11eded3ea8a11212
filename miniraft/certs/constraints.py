"""Name constraints: the names for which a CA may issue certificates (RFC 5280, 4.2.1.10)."""

from __future__ import annotations

import ipaddress
import warnings
from itertools import pairwise
from typing import TYPE_CHECKING

from cryptography import x509

from miniraft.certs.hosts import CertificateNames

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence


def satisfies(names: Sequence[x509.GeneralName], constraints: x509.NameConstraints) -> bool:
    """Whether alternative names are within the constraints.

    Only DNS names and IP addresses are compared. A name of another kind fails if its kind is constrained,
    and so does every certificate if subjects are.
    """
    known = {x509.DNSName, x509.IPAddress, x509.RFC822Name, x509.UniformResourceIdentifier}
    return _kinds(constraints) <= known and _are_within(names, constraints)


def are_hosts_allowed(chain: Sequence[bytes]) -> bool:
    """Whether each CA of a verified chain may issue the DNS names and addresses below it.

    OpenSSL compares them as text, and so misses that `*.a.test` and `b.a.test.` stand for an excluded
    `b.a.test`. Certificates are in DER, the leaf first. Raises what `cryptography` does for unreadable ones.
    """
    hosts: list[x509.GeneralName] = []
    with warnings.catch_warnings(action="ignore"):  # of serial number 0, for instance
        for issued, issuer in pairwise(chain):
            names = CertificateNames(x509.load_der_x509_certificate(issued))
            hosts += map(x509.DNSName, names.dns_names)
            hosts += (x509.IPAddress(ipaddress.ip_address(address)) for address in names.ip_addresses)
            extensions = x509.load_der_x509_certificate(issuer).extensions
            for extension in extensions:
                if isinstance(extension.value, x509.NameConstraints) and not _are_within(
                    hosts, extension.value
                ):
                    return False
    return True


def _kinds(constraints: x509.NameConstraints) -> set[type]:
    return set(map(type, (*(constraints.permitted_subtrees or ()), *(constraints.excluded_subtrees or ()))))


def _are_within(names: Sequence[x509.GeneralName], constraints: x509.NameConstraints) -> bool:
    permitted, excluded = constraints.permitted_subtrees or [], constraints.excluded_subtrees or []
    kinds = _kinds(constraints)
    return all(
        _is_allowed(name, _of_its_kind(name, permitted), _of_its_kind(name, excluded))
        for name in names
        if type(name) in kinds
    )


def _of_its_kind(name: x509.GeneralName, trees: Iterable[x509.GeneralName]) -> list[x509.GeneralName]:
    return [tree for tree in trees if type(tree) is type(name)]


def _is_allowed(
    name: x509.GeneralName, permitted: list[x509.GeneralName], excluded: list[x509.GeneralName]
) -> bool:
    if isinstance(name, x509.IPAddress):
        is_permitted = any(name.value in tree.value for tree in permitted)
        is_excluded = any(name.value in tree.value for tree in excluded)
        is_excluded |= getattr(name.value, "ipv4_mapped", None) is not None  # it would evade IPv4 ranges
    elif isinstance(name, x509.DNSName) and all(name.value.split(".")):
        host = name.value.lower()
        is_permitted = any(_is_in_domain(host, tree.value.lower()) for tree in permitted)
        is_excluded = any(_may_be_in_domain(host, tree.value.lower()) for tree in excluded)
    else:
        return False
    return (is_permitted or not permitted) and not is_excluded


def _is_in_domain(host: str, domain: str) -> bool:
    """Whether `host` is `domain` or one of its subdomains.

    A domain with a leading dot contains only its subdomains; the empty one contains everything.
    """
    return not domain or host == domain or host.endswith("." + domain.removeprefix("."))


def _may_be_in_domain(pattern: str, domain: str) -> bool:
    return _is_in_domain(pattern, domain) or pattern == "*." + domain.partition(".")[2]
