"""Creates the requested certificates that a directory lacks, and keeps the valid ones.

An existing certificate must match its key, be signed by the directory's CA, not have expired and cover
every requested host. Anything else is an error. Files are replaced only on request: `renew` replaces a
certificate and keeps its key, `new_keys` replaces both.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, NamedTuple

from cryptography.exceptions import InvalidSignature

from miniraft.certs import CertificateError
from miniraft.certs.hosts import LOCAL_HOSTS, general_name, missing_hosts
from miniraft.certs.issue import CLIENT_USAGES, MEMBER_USAGES, Issuer, make_ca, make_leaf, new_key

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec

    from miniraft.certs.directory import CertificateDirectory

MAX_DAYS = 36500
RENEW_WITHIN = timedelta(days=30)
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")  # fits in a common name, limited to 64 characters
_CA_KEYS = ("ca.key", "peer-ca.key")


class Member(NamedTuple):
    """A member and the hosts at which it is reached, in addition to localhost."""

    name: str
    hosts: tuple[str, ...]


class Request(NamedTuple):
    """The certificates that a directory should contain."""

    members: tuple[Member, ...]
    client_name: str = "root"  # common name of client.crt, which etcd uses as the user name
    extra_clients: tuple[str, ...] = ()
    days: int = 365
    ca_days: int = 3650
    renew: bool = False  # replace certificates that expire soon or lack a host
    new_keys: tuple[str, ...] = ()  # replace these keys and certificates: a member's name, or client-NAME


class Outcome(NamedTuple):
    """What happened to one certificate."""

    file: str
    action: str  # created, kept, renewed or replaced
    not_valid_after: datetime


class _Leaf(NamedTuple):
    file: str  # without the extension
    owner: str  # as in `Request.new_keys`
    common_name: str
    hosts: tuple[str, ...]
    usages: tuple[x509.ObjectIdentifier, ...]
    ca: str


def parse_member(text: str) -> Member:
    """Parses `n1=10.0.0.1,n1.example` or `n1`. Raises CertificateError."""
    name, _, listed = text.partition("=")
    check_name(name, f"--member {text}")
    hosts = [host.strip() for host in listed.split(",") if host.strip()]
    return Member(name, tuple(dict.fromkeys(hosts)))


def check_name(name: str, where: str) -> None:
    """Raises CertificateError for a name that cannot be part of a file's name. `where` begins the message."""
    if not _NAME.fullmatch(name):
        raise CertificateError(
            f"{where}: {name!r} is not a valid name; use up to 63 letters, digits, dots, "
            "hyphens and underscores"
        )


def make(directory: CertificateDirectory, request: Request) -> list[Outcome]:
    """Creates the missing files and returns the outcome for each certificate.

    All leaf certificates are planned before anything is written. Raises CertificateError.
    """
    _check(request)
    leaves = list(_leaves(request))
    files = [leaf.file for leaf in leaves]
    if repeated := {file for file in files if files.count(file) > 1}:
        raise CertificateError(f"a member and a client would both be {min(repeated)}.crt; rename one")
    owners = dict.fromkeys(leaf.owner for leaf in leaves)
    if unknown := [name for name in request.new_keys if name not in owners]:
        raise CertificateError(f"--new-key {unknown[0]}: expected one of {', '.join(owners)}")
    with directory.locked():
        actions = {leaf: _plan(directory, leaf, request) for leaf in leaves}
        outcomes = [_ensure_ca(directory, name, request) for name in ("ca", "peer-ca")]
        outcomes.extend(_ensure_leaf(directory, leaf, action, request) for leaf, action in actions.items())
        _set_owners(directory, outcomes)
    return outcomes


def _set_owners(directory: CertificateDirectory, outcomes: Sequence[Outcome]) -> None:
    """Sets the owner of all files except the CA keys, which no member needs."""
    for outcome in outcomes:
        directory.set_owner(outcome.file)
        key = outcome.file.removesuffix(".crt") + ".key"
        if key not in _CA_KEYS:
            directory.set_owner(key)


def _check(request: Request) -> None:
    names = [member.name for member in request.members]
    if repeated := {name for name in names if names.count(name) > 1}:
        raise CertificateError(f"member {min(repeated)} is named twice; put all its hosts after one --member")
    for name in (request.client_name, *request.extra_clients):
        check_name(name, f"client {name}")
    for days in (request.days, request.ca_days):
        if not 0 < days <= MAX_DAYS:
            raise CertificateError(f"{days} days: expected a number from 1 to {MAX_DAYS}")


def _leaves(request: Request) -> Iterator[_Leaf]:
    for member in request.members:
        own = (member.name,) if _is_host(member.name) else ()
        hosts = tuple(dict.fromkeys((*own, *member.hosts, *LOCAL_HOSTS)))
        for host in hosts:
            general_name(host)
        yield _Leaf(f"{member.name}-server", member.name, member.name, hosts, MEMBER_USAGES, "ca")
        yield _Leaf(f"{member.name}-peer", member.name, member.name, hosts, MEMBER_USAGES, "peer-ca")
    yield _Leaf("client", "client", request.client_name, (), CLIENT_USAGES, "ca")
    for name in dict.fromkeys(request.extra_clients):
        yield _Leaf(f"client-{name}", f"client-{name}", name, (), CLIENT_USAGES, "ca")


def _is_host(name: str) -> bool:
    try:
        general_name(name)
    except CertificateError:
        return False
    return True


def _check_existing(directory: CertificateDirectory, leaf: _Leaf, request: Request) -> None:
    """Raises CertificateError if an existing certificate does not match the request."""
    if not directory.exists(f"{leaf.file}.crt") or leaf.owner in request.new_keys:
        return
    path = directory.path / f"{leaf.file}.crt"
    certificate = directory.certificate(f"{leaf.file}.crt")
    _check_key(directory, leaf.file, certificate)
    if not directory.exists(f"{leaf.ca}.crt"):
        raise CertificateError(
            f"{path} exists, but the CA that signed it, {leaf.ca}.crt, is missing; "
            "put it back, or choose another directory with --out"
        )
    try:
        certificate.verify_directly_issued_by(directory.certificate(f"{leaf.ca}.crt"))
    except (InvalidSignature, ValueError, TypeError):
        raise CertificateError(
            f"{path} was not signed by the {leaf.ca}.crt in its directory; "
            "move one of them away, or choose another directory with --out"
        ) from None
    if not request.renew and (problem := next(_problems(certificate, leaf), None)):
        raise CertificateError(f"{path} {problem}")


def _problems(certificate: x509.Certificate, leaf: _Leaf) -> Iterator[str]:
    """Yields the problems that renewing the certificate would fix, each with advice."""
    if certificate.not_valid_after_utc <= datetime.now(UTC):
        yield f"expired on {_day(certificate)}; run again with --renew"
    if missing := missing_hosts(certificate, leaf.hosts):
        yield f"is not valid for {', '.join(missing)}; run again with --renew, or leave those out"
    subject, expected = certificate.subject.rfc4514_string(), f"CN={leaf.common_name}"
    if subject != expected:
        yield f"is for {subject}, not for {expected}; run again with --renew, or name the same client"


def _check_key(directory: CertificateDirectory, file: str, certificate: x509.Certificate) -> None:
    if (
        directory.exists(f"{file}.key")
        and directory.key(f"{file}.key").public_key() != certificate.public_key()
    ):
        raise CertificateError(
            f"{directory.path / file}.key is not the key of {file}.crt; move both away to have them recreated"
        )
    if not directory.exists(f"{file}.key") and file not in ("ca", "peer-ca"):
        raise CertificateError(
            f"{directory.path / file}.crt has no key file; put {file}.key back, or move the certificate away"
        )


def _ensure_ca(directory: CertificateDirectory, name: str, request: Request) -> Outcome:
    if directory.exists(f"{name}.crt"):
        certificate = directory.certificate(f"{name}.crt")
        _check_key(directory, name, certificate)
        if certificate.not_valid_after_utc <= datetime.now(UTC):
            raise CertificateError(
                f"the CA {directory.path / name}.crt expired on {_day(certificate)}; "
                "create a new set in another directory with --out, "
                "and let members trust both during the switch"
            )
        return Outcome(f"{name}.crt", "kept", certificate.not_valid_after_utc)
    subject = "miniraft peer authority" if name == "peer-ca" else "miniraft authority"
    certificate = make_ca(subject, _ensure_key(directory, name), request.ca_days)
    directory.write_certificate(f"{name}.crt", certificate)
    return Outcome(f"{name}.crt", "created", certificate.not_valid_after_utc)


def _plan(directory: CertificateDirectory, leaf: _Leaf, request: Request) -> str:
    """Returns what to do with a certificate: "created", "kept", "renewed" or "replaced".

    Raises CertificateError if that is not possible.
    """
    _check_existing(directory, leaf, request)
    file = f"{leaf.file}.crt"
    if leaf.owner in request.new_keys:
        action = "replaced"
    elif not directory.exists(file):
        action = "created"
    else:
        existing = directory.certificate(file)
        expires_soon = existing.not_valid_after_utc - datetime.now(UTC) < RENEW_WITHIN
        if not (request.renew and (expires_soon or any(_problems(existing, leaf)))):
            return "kept"
        action = "renewed"
    if directory.exists(f"{leaf.ca}.crt") and not directory.exists(f"{leaf.ca}.key"):
        raise CertificateError(
            f"cannot create {file}: the CA's key, {directory.path / leaf.ca}.key, is missing; "
            "put it back, or create a new set in another directory with --out"
        )
    return action


def _ensure_leaf(directory: CertificateDirectory, leaf: _Leaf, action: str, request: Request) -> Outcome:
    file = f"{leaf.file}.crt"
    if action == "kept":
        return Outcome(file, action, directory.certificate(file).not_valid_after_utc)
    if action == "replaced":
        directory.write_key(f"{leaf.file}.key", new_key(), replace=True)
    issuer = Issuer(directory.certificate(f"{leaf.ca}.crt"), directory.key(f"{leaf.ca}.key"))
    certificate = make_leaf(
        leaf.common_name, leaf.hosts, leaf.usages, _ensure_key(directory, leaf.file), issuer, request.days
    )
    directory.write_certificate(file, certificate, replace=action != "created")
    return Outcome(file, action, certificate.not_valid_after_utc)


def _ensure_key(directory: CertificateDirectory, file: str) -> ec.EllipticCurvePrivateKey:
    """Returns the key with this name, creating it if it is missing."""
    if not directory.exists(f"{file}.key"):
        directory.write_key(f"{file}.key", new_key())
    return directory.key(f"{file}.key")


def _day(certificate: x509.Certificate) -> str:
    return certificate.not_valid_after_utc.strftime("%Y-%m-%d")


def client_files(request: Request) -> Sequence[str]:
    """Returns the file names of the requested client certificates, without the extension."""
    return ["client", *(f"client-{name}" for name in dict.fromkeys(request.extra_clients))]
