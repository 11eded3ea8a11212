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
from miniraft.certs.hosts import CertificateNames, missing_hosts
from miniraft.certs.issue import CLIENT_USAGES, MEMBER_USAGES, Issuer, make_ca, make_leaf, new_key
from miniraft.certs.leaves import Leaf, Member, Request, choose_leaves

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec

    from miniraft.certs.directory import CertificateDirectory
    from miniraft.certs.leaves import Existing

MAX_DAYS = 36500
RENEW_WITHIN = timedelta(days=30)
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")  # fits in a common name, limited to 64 characters
_CAS = ("ca", "peer-ca")
_OUR_FILE = re.compile(r"(ca|peer-ca|client|client-.+|[^.].*-server|[^.].*-peer)\.(crt|key)")


class Outcome(NamedTuple):
    """What happened to one certificate."""

    file: str
    action: str  # created, kept, renewed or replaced
    not_valid_after: datetime
    leaf: Leaf | None = None  # None for a CA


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


def make(
    directory: CertificateDirectory, request: Request, warn: Callable[[str], None] = lambda _: None
) -> list[Outcome]:
    """Creates the missing files and returns the outcome for each certificate.

    All leaf certificates are planned before anything is written. Raises CertificateError.
    """
    _check(request)
    _leaves(directory, request)  # so that a wrong request creates no directory
    with directory.locked():
        actions = dict(_plan_all(directory, request, warn))
        ca_names = sorted({leaf.ca for leaf in actions})
        outcomes = [_ensure_ca(directory, name, request) for name in ca_names]
        for name in ca_names:
            directory.set_owner(f"{name}.crt")  # but not of its key, which no member needs
        for leaf, action in actions.items():
            outcomes.append(_ensure_leaf(directory, leaf, action, request))
            directory.set_owner(f"{leaf.file}.crt")
            directory.set_owner(f"{leaf.file}.key")
            if action != "kept" and leaf.dropped_hosts:
                warn(f"{leaf.file}.crt is no longer valid for {', '.join(leaf.dropped_hosts)}")
            if action == "replaced" and directory.is_public(f"{leaf.file}.key"):
                warn(f"{leaf.file}.key has the old key's mode, which lets every user read it")
        if not request.members:
            _warn_of_missing(directory, warn)
        _admit_owner(directory, warn)
    return outcomes


def _warn_of_missing(directory: CertificateDirectory, warn: Callable[[str], None]) -> None:
    """Names each certificate of which only the key is left. Its hosts or its user are not known."""
    for name in filter(_OUR_FILE.fullmatch, directory.file_names()):
        file = name.rpartition(".")[0]
        if file not in _CAS and not directory.exists(f"{file}.crt"):
            warn(f"{file}.crt is missing; to create it, name it with --member, --client or --client-cn")


def _admit_owner(directory: CertificateDirectory, warn: Callable[[str], None]) -> None:
    """Gives a private directory to the owner of its files, unless it holds anything else."""
    if not directory.is_closed_to_owner():
        return
    if all(map(_OUR_FILE.fullmatch, directory.file_names())):
        directory.set_owner()
    else:
        warn(f"the user of --owner cannot enter {directory.path}; change its owner or mode")


def _check(request: Request) -> None:
    names = [member.name for member in request.members]
    if repeated := {name for name in names if names.count(name) > 1}:
        raise CertificateError(f"member {min(repeated)} is named twice; put all its hosts after one --member")
    for name in (request.client_name, *request.extra_clients):
        if name is not None:
            check_name(name, f"client {name}")
    for days in (request.days, request.ca_days):
        if not 0 < days <= MAX_DAYS:
            raise CertificateError(f"{days} days: expected a number from 1 to {MAX_DAYS}")


def _leaves(directory: CertificateDirectory, request: Request) -> list[Leaf]:
    existing = _existing(directory)
    if not request.members and not existing:
        raise CertificateError(
            f"{directory.path} has no certificates of members or clients; name their directory with --out"
        )
    return choose_leaves(request, existing)


def _existing(directory: CertificateDirectory) -> Existing:
    existing: dict[str, CertificateNames | None] = {}
    for name in filter(_OUR_FILE.fullmatch, directory.file_names()):
        file, _, extension = name.rpartition(".")
        if extension == "crt" and file not in _CAS:
            try:
                existing[file] = CertificateNames(directory.certificate(name))
            except CertificateError:
                existing[file] = None  # an error only if the certificate is needed
    return existing


def _check_existing(directory: CertificateDirectory, leaf: Leaf, request: Request) -> None:
    """Raises CertificateError if an existing certificate does not match the request."""
    if not directory.exists(f"{leaf.file}.crt") or leaf.holder in request.new_keys:
        return
    path = directory.path / f"{leaf.file}.crt"
    certificate = directory.certificate(f"{leaf.file}.crt")
    _check_key(directory, leaf.file, certificate)
    if not directory.exists(f"{leaf.ca}.crt"):
        raise CertificateError(
            f"{path} exists, but the CA that signed it, {leaf.ca}.crt, is missing; put it back"
        )
    try:
        certificate.verify_directly_issued_by(directory.certificate(f"{leaf.ca}.crt"))
    except (InvalidSignature, ValueError, TypeError):
        raise CertificateError(
            f"{path} was not signed by the {leaf.ca}.crt in its directory; "
            "one of them is the wrong file. During a CA rotation, copy the new certificate here"
        ) from None
    if not request.renew and (problem := next(_problems(certificate, leaf), None)):
        if leaf.dropped_hosts:
            problem += f". To keep {', '.join(leaf.dropped_hosts)}, add that to --member"
        raise CertificateError(f"{path} {problem}")


def _problems(certificate: x509.Certificate, leaf: Leaf) -> Iterator[str]:
    """Yields the problems that renewing the certificate would fix, each with advice."""
    if certificate.not_valid_after_utc <= datetime.now(UTC):
        yield f"expired on {_day(certificate)}; run again with --renew"
    if missing := missing_hosts(certificate, leaf.hosts):
        yield f"is not valid for {', '.join(missing)}; run again with --renew, or leave those out"
    name = CertificateNames(certificate).common_name
    if name != leaf.common_name:
        yield f"is for CN={name}, not for CN={leaf.common_name}; add --renew, or name the same client"


def _check_key(directory: CertificateDirectory, file: str, certificate: x509.Certificate) -> None:
    if (
        directory.exists(f"{file}.key")
        and directory.key(f"{file}.key").public_key() != certificate.public_key()
    ):
        raise CertificateError(
            f"{directory.path / file}.key is not the key of {file}.crt; put the right one back"
            + ("" if file in _CAS else ", or replace both with --new-key")
        )
    if not directory.exists(f"{file}.key") and file not in _CAS:
        raise CertificateError(
            f"{directory.path / file}.crt has no key file; "
            f"put {file}.key back, or replace both with --new-key"
        )


def _ensure_ca(directory: CertificateDirectory, name: str, request: Request) -> Outcome:
    if directory.exists(f"{name}.crt"):
        certificate = directory.certificate(f"{name}.crt")
        _check_key(directory, name, certificate)
        if certificate.not_valid_after_utc <= datetime.now(UTC):
            raise CertificateError(
                f"the CA {directory.path / name}.crt expired on {_day(certificate)}; "
                "see docs/operating/certificates.md#rotate-the-authority"
            )
        return Outcome(f"{name}.crt", "kept", certificate.not_valid_after_utc)
    subject = "miniraft peer authority" if name == "peer-ca" else "miniraft authority"
    certificate = make_ca(subject, _ensure_key(directory, name), request.ca_days)
    directory.write_certificate(f"{name}.crt", certificate)
    return Outcome(f"{name}.crt", "created", certificate.not_valid_after_utc)


def _plan_all(
    directory: CertificateDirectory, request: Request, warn: Callable[[str], None]
) -> Iterator[tuple[Leaf, str]]:
    for leaf in _leaves(directory, request):
        try:
            _check_existing(directory, leaf, request)
        except CertificateError as error:
            if leaf.hosts and not request.members:
                raise CertificateError(f"{error}. To leave it out, name the others with --member") from None
            if not leaf.is_optional:
                raise
            warn(f"skipped: {error}")  # its user has taken the key away, or it is of an earlier CA
        else:
            yield leaf, _plan(directory, leaf, request)


def _plan(directory: CertificateDirectory, leaf: Leaf, request: Request) -> str:
    """Returns what to do with a certificate: "created", "kept", "renewed" or "replaced".

    Raises CertificateError if that is not possible.
    """
    file = f"{leaf.file}.crt"
    if leaf.holder in request.new_keys:
        directory.check_owner_can_be_kept(f"{leaf.file}.key")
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
            "put it back, or run the command where that key is"
        )
    return action


def _ensure_leaf(directory: CertificateDirectory, leaf: Leaf, action: str, request: Request) -> Outcome:
    file = f"{leaf.file}.crt"
    if action == "kept":
        return Outcome(file, action, directory.certificate(file).not_valid_after_utc, leaf)
    issuer = Issuer(directory.certificate(f"{leaf.ca}.crt"), directory.key(f"{leaf.ca}.key"))
    if action == "replaced":
        directory.write_key(f"{leaf.file}.key", new_key(), replace=True)
    usages = MEMBER_USAGES if leaf.hosts else CLIENT_USAGES
    certificate = make_leaf(
        leaf.common_name, leaf.hosts, usages, _ensure_key(directory, leaf.file), issuer, request.days
    )
    directory.write_certificate(file, certificate, replace=action != "created")
    return Outcome(file, action, certificate.not_valid_after_utc, leaf)


def _ensure_key(directory: CertificateDirectory, file: str) -> ec.EllipticCurvePrivateKey:
    """Returns the key with this name, creating it if it is missing."""
    if not directory.exists(f"{file}.key"):
        directory.write_key(f"{file}.key", new_key())
    return directory.key(f"{file}.key")


def _day(certificate: x509.Certificate) -> str:
    return certificate.not_valid_after_utc.strftime("%Y-%m-%d")
