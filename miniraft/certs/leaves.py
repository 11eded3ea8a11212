"""Decides which certificates a request is about, and which names they get.

What the request does not give stays as it is. After `--member n1=10.0.0.1 --client-cn app`, a renewal with
`--member n1` keeps 10.0.0.1 and app, and one with `--member n1=10.0.0.2` drops 10.0.0.1.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from miniraft.certs import CertificateError
from miniraft.certs.hosts import LOCAL_HOSTS, general_name, names_cover

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from miniraft.certs.hosts import CertificateNames

    # By file name without the extension; None if the file is unreadable
    Existing = Mapping[str, CertificateNames | None]


class Member(NamedTuple):
    """A member and the hosts at which it is reached, in addition to localhost."""

    name: str
    hosts: tuple[str, ...]


class Request(NamedTuple):
    """The certificates that a directory should contain."""

    members: tuple[Member, ...]  # empty: the members and clients that the directory has
    client_name: str | None = None  # common name of client.crt, which etcd uses as the user name
    extra_clients: tuple[str, ...] = ()
    days: int | None = None  # None: a year for a new certificate, and the same life again for an existing one
    ca_days: int = 3650
    renew: bool = False  # replace certificates that expire soon or lack a host
    new_keys: tuple[str, ...] = ()  # replace these keys and certificates: a member's name, or client-NAME
    no_common_name: bool = False  # for `extra_clients`, which then log in with a password
    needs_client: bool = False  # create client.crt for root even if somebody has deleted it


class Leaf(NamedTuple):
    """The certificate of a member or a client, as it would be created.

    An existing certificate gets this common name and these hosts only if the request gives them.
    """

    file: str  # without the extension
    holder: str  # as in `Request.new_keys`
    common_name: str  # empty for a client whose certificate names no user
    ca: str = "ca"
    hosts: tuple[str, ...] = ()  # a client has none
    dropped_hosts: tuple[str, ...] = ()  # which only the existing certificate covers
    is_named: bool = True  # by the request; otherwise it was found in the directory
    is_name_given: bool = False
    are_hosts_given: bool = False


def choose_leaves(request: Request, existing: Existing) -> list[Leaf]:
    """Returns the certificates to create, check or renew. Raises CertificateError."""
    leaves = list(_named(request, existing))
    files = [leaf.file for leaf in leaves]
    if repeated := {file for file in files if files.count(file) > 1}:
        raise CertificateError(f"a member and a client would both be {min(repeated)}.crt; rename one")
    if not request.members:
        found = (_found(file, existing) for file in existing if file not in files)
        leaves.extend(leaf._replace(is_named=leaf.holder in request.new_keys) for leaf in found)
    holders = dict.fromkeys(leaf.holder for leaf in leaves)
    if unknown := [name for name in request.new_keys if name not in holders]:
        raise CertificateError(f"--new-key {unknown[0]}: expected one of {', '.join(holders)}")
    return [leaf for leaf in leaves if request.renew or leaf.is_named]


def _named(request: Request, existing: Existing) -> Iterator[Leaf]:
    for member in request.members:
        yield _of_member(member, "server", existing)
        yield _of_member(member, "peer", existing)
    if request.client_name:
        yield Leaf("client", "client", request.client_name, is_name_given=True)
    elif request.members and (request.needs_client or not existing or "client" in existing):
        yield _of_client("client", existing)
    for name in dict.fromkeys(request.extra_clients):
        leaf = _of_client(f"client-{name}", existing)
        is_new = existing.get(leaf.file) is None
        yield leaf._replace(common_name="") if request.no_common_name and is_new else leaf


def _found(file: str, existing: Existing) -> Leaf:
    names = existing.get(file)
    member_name, _, side = file.rpartition("-")
    # client-api-server.crt belongs to the client api-server, unless it has hosts.
    is_client = file.startswith("client-") and not (names and names.hosts)
    if side in ("server", "peer") and not is_client:
        return _of_member(Member(member_name, ()), side, existing)
    return _of_client(file, existing)


def _of_client(file: str, existing: Existing) -> Leaf:
    names = existing.get(file)
    default_name = "root" if file == "client" else file.removeprefix("client-")
    return Leaf(file, file, default_name if names is None else names.common_name)


def _of_member(member: Member, side: str, existing: Existing) -> Leaf:
    file = f"{member.name}-{side}"
    names = existing.get(file)
    earlier_hosts = names.hosts if names else ()
    # Another program may have issued it, with a name that cannot be repeated, such as DNS:10.0.0.1.
    kept_hosts = [host for host in earlier_hosts if names and names.covers(host) and _is_host(host)]
    own = (member.name,) if _is_host(member.name) else ()
    hosts = tuple(dict.fromkeys((*own, *(member.hosts or kept_hosts), *LOCAL_HOSTS)))
    for host in hosts:
        general_name(host)
    dropped = (host for host in earlier_hosts if not names_cover(hosts, hosts, host))
    return Leaf(
        file,
        member.name,
        common_name=(names and names.common_name) or member.name,
        ca="peer-ca" if side == "peer" else "ca",
        hosts=hosts,
        dropped_hosts=tuple(dropped) if member.hosts else (),
        are_hosts_given=bool(member.hosts),
    )


def _is_host(name: str) -> bool:
    try:
        general_name(name)
    except CertificateError:
        return False
    return True
