"""Parses host names and IP addresses, and matches them against certificates.

`cryptography` is imported lazily, because members import this module at every start.
"""

from __future__ import annotations

import ipaddress
import re
from typing import TYPE_CHECKING

from miniraft.certs import CertificateError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from cryptography import x509

LOCAL_HOSTS = ("localhost", "127.0.0.1", "::1")
_LABEL = r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"
_DNS_NAME = re.compile(rf"(\*\.)?{_LABEL}(\.{_LABEL})*\.?")
MAX_DNS_NAME_LENGTH = 253


def general_name(host: str) -> x509.GeneralName:
    """Converts a host to a subject alternative name. Raises CertificateError if it is invalid."""
    from cryptography import x509

    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        pass
    if len(host) > MAX_DNS_NAME_LENGTH or not _DNS_NAME.fullmatch(host):
        raise CertificateError(
            f"{host!r} is neither an IP address nor a host name; example: --member n1=10.0.0.1,n1.example"
        )
    return x509.DNSName(host)


class CertificateNames:
    """The common name, the alternative names and the issuer of a certificate."""

    __slots__ = ("common_name", "dns_names", "ip_addresses", "issuer")

    def __init__(self, certificate: x509.Certificate) -> None:
        from cryptography import x509
        from cryptography.x509.oid import NameOID

        common_names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
        self.common_name = str(common_names[-1].value) if common_names else ""  # the last one counts
        self.issuer = certificate.issuer.rfc4514_string()
        self.dns_names: list[str] = []
        self.ip_addresses: list[str] = []
        try:
            names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        except x509.ExtensionNotFound:
            return
        self.dns_names = names.get_values_for_type(x509.DNSName)
        self.ip_addresses = [str(address) for address in names.get_values_for_type(x509.IPAddress)]

    def __str__(self) -> str:
        names = [f"DNS:{name}" for name in self.dns_names] + [
            f"IP:{address}" for address in self.ip_addresses
        ]
        return ", ".join(names) or "no subject alternative names at all"

    def covers(self, host: str) -> bool:
        """Whether the certificate names `host`, an address or a DNS name (RFC 6125)."""
        try:
            address = str(ipaddress.ip_address(host))
        except ValueError:
            return any(dns_name_matches(name, host) for name in self.dns_names)
        return address in self.ip_addresses


def dns_name_matches(pattern: str, host: str) -> bool:
    """Whether a DNS name in a certificate matches `host`. `*.` matches exactly one label."""
    pattern, host = pattern.lower().rstrip("."), host.lower().rstrip(".")
    if pattern.startswith("*."):
        first, _, rest = host.partition(".")
        return bool(first) and rest == pattern[2:]
    return pattern == host


def missing_hosts(certificate: x509.Certificate, hosts: Iterable[str]) -> list[str]:
    """Returns the hosts for which a certificate is not valid."""
    names = CertificateNames(certificate)
    return [host for host in hosts if not names.covers(host)]
