"""Checks of the certificates that members present, and of the client's own."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from miniraft.common.advice import Advice, Shell
from miniraft.common.deployment import Deployment
from miniraft.tools.doctor.checks.common import CAS_NEED_RESTART, DAY_SECONDS, check, duration
from miniraft.tools.doctor.report import Command, Finding

if TYPE_CHECKING:
    from miniraft.tools.doctor.checks.common import Results
    from miniraft.tools.doctor.facts import Facts, Seen

_SOON_SECONDS = 30 * DAY_SECONDS
_SOON_SHARE = 0.2  # of its life, if that is less: short-lived certificates are renewed by a program
_OUR_CAS = ("CN=miniraft authority", "CN=miniraft peer authority")
_RELOADED = "Members read new certificate files without a restart."
_NEW_CA = (
    'Renew the CA with its old key, so that its certificates stay valid: see "Extend a CA". A new key must'
    ' be trusted everywhere before any certificate of it is used: see "Rotate the authority"'
    " (docs/operating/certificates.md)."
)
_OF_FILES = (
    "The dates of the members' CA files come from their metrics, which show a new file within a minute."
)
_EXPIRY_METRIC = "miniraft_certificate_expiry_time_seconds"
_RENEW_UNDER_COMPOSE = Shell("docker compose run --rm certs miniraft-compose certs --renew")
_RENEWALS = {
    Deployment.COMPOSE: Advice("Renew them: ", _RENEW_UNDER_COMPOSE, "."),
    Deployment.STATEFULSET: "Renew them: see docs/operating/helm.md#certificates.",
}


def _title(seen: Seen) -> str:
    if seen.role == "authority":
        return f"the CA {seen.certificate.subject} in {seen.place}"
    if seen.role == "client":
        return f"the client certificate {seen.place}"
    owner = f" of {seen.member_name}" if seen.member_name else ""
    return f"the {seen.role} certificate{owner} at {seen.place}"


def _renewal(facts: Facts, renewed: list[Seen], *, adds_hosts: bool = False) -> tuple[Command, ...]:
    """Returns the command that renews certificates, if the client's comes from `miniraft certs`."""
    if facts.is_in_containers:  # a member's container lacks the CA keys
        return ()
    if any(seen.role == "authority" or seen.certificate.issuer not in _OUR_CAS for seen in renewed):
        return ()
    names = dict.fromkeys(seen.member_name for seen in renewed if adds_hosts)
    if not all(names):
        return ()
    members = [f"--member={name}={_all_hosts(facts, name)}" for name in names]
    for seen in facts.certificates:
        if seen.role == "client" and (directory := re.fullmatch(r"(.+)[/\\]client\.crt", seen.place)):
            return (Command(("miniraft", "certs", "--renew", f"--out={directory[1]}", *members)),)
    return ()


def _all_hosts(facts: Facts, member_name: str) -> str:
    """Returns the hosts that a member's certificates have or need: those of a command replace the list."""
    hosts: list[str] = []
    for seen in facts.certificates:
        if seen.member_name == member_name:
            hosts += re.findall(r"(?:DNS|IP):([^,]+)", seen.certificate.hosts)
            hosts.append(seen.host)
    return ",".join(dict.fromkeys(filter(None, hosts)))


def _advice(start: str, commands: tuple[Command, ...]) -> str:
    where = (
        " In the command, --out must be the directory with the CA keys. Copy the new files to the members."
    )
    return start + f" {_RELOADED}{where if commands else ''}"


def _advice_on_cas(facts: Facts, start: str) -> str:
    return f"{start} {_RELOADED if facts.is_miniraft else CAS_NEED_RESTART}"


def _ends_soon(seen: Seen, now: float) -> bool:
    begins, ends = seen.certificate[:2]
    return ends - now < min(_SOON_SECONDS, _SOON_SHARE * (ends - begins))


def _expiring_files(facts: Facts) -> dict[str, float]:
    """Returns the seconds left of each of the members' CA files that expires soon, by its title.

    The metric does not say how long a certificate is meant to last. So a file passes if it ends together with
    a certificate that doctor has read itself, and that is merely short-lived.
    """
    now = facts.now_unix_seconds
    passed = {seen.certificate.ends_unix_seconds for seen in facts.certificates if not _ends_soon(seen, now)}
    return {
        f"the file {file} of {member.name}": ends - now
        for member in facts.answering
        for file, ends in member.metrics.values_by(_EXPIRY_METRIC, "file", role="ca").items()
        if ends - now < _SOON_SECONDS and ends not in passed
    }


def _in_use(facts: Facts) -> list[Seen]:
    """Returns the certificates of members and of the client, and every CA that their chains need."""
    own = [seen for seen in facts.certificates if seen.role != "authority"]
    presented = [
        seen._replace(role="authority", certificate=ca)
        for seen in own
        for ca in seen.certificate.intermediates
    ]
    trusted = [seen for seen in facts.certificates if seen.role == "authority"]
    trusted.sort(key=lambda seen: seen.certificate.ends_unix_seconds)
    latest = {seen.certificate.subject: seen for seen in trusted}
    used = [*own, *presented]
    for seen in (*own, *presented):
        issuer_name = seen.certificate.issuer
        while issuer := latest.pop(issuer_name, None):
            used.append(issuer)
            issuer_name = issuer.certificate.issuer
    return used


@check
def expiry(facts: Facts) -> Results:
    """Reports certificates that are expired, not yet valid, or expire soon.

    Of the CAs in --cacert, the unused ones are left out.
    """
    now = facts.now_unix_seconds
    found = []
    evidence = []
    is_invalid = False
    for seen in _in_use(facts):
        begins, ends = seen.certificate[:2]
        if now > ends:
            state = f"expired {duration(now - ends)} ago"
        elif now < begins:
            state = f"is valid only in {duration(begins - now)}, by this machine's clock"
        elif _ends_soon(seen, now):
            state = f"expires in {duration(ends - now)}"
        else:
            continue
        found.append(seen)
        evidence.append(f"{_title(seen)} {state}")
        is_invalid = is_invalid or not begins <= now <= ends
    files = _expiring_files(facts)
    for title, left in files.items():
        evidence.append(
            f"{title} expired {duration(-left)} ago" if left < 0 else f"{title} expires in {duration(left)}"
        )
        is_invalid = is_invalid or left < 0
    if evidence:
        commands = () if files else _renewal(facts, found)
        sentence = "Certificates expire soon, and new connections will then fail."
        if is_invalid:
            sentence = "Certificates are out of date, so new connections fail."
        advice = _advice(_RENEWALS.get(facts.deployment, "Renew them."), commands)
        if files or any(seen.role == "authority" for seen in found):
            has_others = any(seen.role != "authority" for seen in found)
            presented = [ca for seen in facts.certificates for ca in seen.certificate.intermediates]
            others = " Renew the other certificates too." if has_others else ""
            if any(seen.role == "authority" and seen.certificate in presented for seen in found):
                others += " An intermediate CA must also be replaced in each certificate file that has it."
            advice = _advice_on_cas(facts, _NEW_CA + others)
            advice = f"{_OF_FILES} {advice}" if files else advice
        yield Finding("certificate-expiry", True, sentence, tuple(evidence), advice, commands)


@check
def mismatch(facts: Facts) -> Results:
    """Reports certificates that do not name the host at which they are presented, or have an unknown CA."""
    if wrong := [seen for seen in facts.certificates if seen.host and not seen.certificate.covers(seen.host)]:
        commands = _renewal(facts, wrong, adds_hosts=True)
        yield Finding(
            "certificate-mismatch",
            True,
            "Certificates do not name the address at which they are used, so new connections fail.",
            tuple(f"{_title(seen)} is for {seen.certificate.hosts}" for seen in wrong),
            _advice("Use one of their names in the URL, or issue them again with its host.", commands),
            commands,
        )
    # Without any answer, our own flags are the likelier cause, and the endpoints' findings say so.
    refused = [
        failure
        for failure in facts.failures
        if re.search("authority unknown|rejects the client", failure.cause.summary)
    ]
    if refused and facts.answering:
        yield Finding(
            "certificate-mismatch",
            True,
            "The members do not all use the same certificate authority for clients.",
            tuple(f"{failure.url}: {failure.cause.summary}" for failure in refused),
            _advice_on_cas(
                facts, "Give all the same --trusted-ca-file, and certificates that it has signed."
            ),
        )


@check
def gateway(facts: Facts) -> Results:
    """Reports a member that refuses its own JSON gateway. That needs no action if all clients use gRPC."""
    evidence = tuple(
        f"{member.url}/v3/ answers: {alert[0]}"
        for member in facts.answering
        if (alert := re.search(r"remote error: tls: [a-z ]{1,40}", member.gateway_error))
    )
    if evidence:
        yield Finding(
            "gateway-certificate",
            False,
            "Clients that use JSON over HTTP fail, because a member refuses its own server certificate.",
            evidence,
            "etcd passes their requests on to itself, with its --cert-file as the client certificate. That"
            " must be valid, signed by --trusted-ca-file, and have the usage clientAuth besides serverAuth."
            " Issue such a certificate, and restart the members one at a time.",
        )
