"""Name constraints: the names for which an authority may issue certificates (RFC 5280, 4.2.1.10)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cryptography import x509

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence


def satisfies(names: Sequence[x509.GeneralName], constraints: x509.NameConstraints) -> bool:
    """Whether alternative names are within the constraints.

    Only DNS names and IP addresses are compared. A name of another kind fails if its kind is constrained,
    and so does every certificate if subjects are.
    """
    permitted, excluded = constraints.permitted_subtrees or [], constraints.excluded_subtrees or []
    kinds = {type(tree) for tree in (*permitted, *excluded)}
    if kinds - {x509.DNSName, x509.IPAddress, x509.RFC822Name, x509.UniformResourceIdentifier}:
        return False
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
    """A domain with a leading dot contains only its subdomains; the empty one contains everything."""
    return not domain or host == domain or host.endswith("." + domain.removeprefix("."))


def _may_be_in_domain(pattern: str, domain: str) -> bool:
    return _is_in_domain(pattern, domain) or pattern == "*." + domain.partition(".")[2]
