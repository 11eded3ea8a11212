"""Parses host names and IP addresses, and matches them against certificates.

`cryptography` is imported lazily, because members import this module at every start.
"""

from __future__ import annotations

import ipaddress
import re
from typing import TYPE_CHECKING

from miniraft.certs import CertificateError
from miniraft.common import der

if TYPE_CHECKING:
    from collections.abc import Iterable

    from cryptography import x509

LOCAL_HOSTS = ("localhost", "127.0.0.1", "::1")
_LABEL = r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"
_DNS_NAME = re.compile(rf"(\*\.)?{_LABEL}(\.{_LABEL})*\.?")
_MATCHABLE = re.compile(r"\w[\w-]*(\.\w[\w-]*)*", re.ASCII)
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


class SubjectNames:
    """The common name and the alternative names of any certificate that OpenSSL has accepted."""

    __slots__ = ("common_name", "dns_names", "ip_addresses")

    def __init__(self, encoded: bytes) -> None:
        """Reads them from a certificate in DER."""
        self.common_name = der.common_name(encoded)
        names = der.members(der.extension_value(der.signed_part(encoded), der.ALTERNATIVE_NAMES_OID))
        self.dns_names = [value.decode("ascii", "replace") for tag, value in names if tag == der.DNS_TAG]
        self.ip_addresses = [
            str(ipaddress.ip_address(value))
            for tag, value in names
            if tag == der.IP_TAG and len(value) in (4, 16)
        ]

    def __str__(self) -> str:
        names = [f"DNS:{name}" for name in self.dns_names] + [
            f"IP:{address}" for address in self.ip_addresses
        ]
        return ", ".join(names) or "no subject alternative names at all"

    @property
    def hosts(self) -> tuple[str, ...]:
        """The DNS names and IP addresses."""
        return (*self.dns_names, *self.ip_addresses)

    def covers(self, host: str) -> bool:
        """Whether the certificate names `host`, an address or a DNS name (RFC 6125)."""
        return names_cover(self.dns_names, self.ip_addresses, host)


class CertificateNames(SubjectNames):
    """The names and the issuer of a certificate."""

    __slots__ = ("issuer",)

    def __init__(self, certificate: x509.Certificate) -> None:
        # The names are in the signed part. `public_bytes` would need a module that is slow to import.
        super().__init__(der.encode(der.SEQUENCE_TAG, certificate.tbs_certificate_bytes))
        self.issuer = certificate.issuer.rfc4514_string()


def names_cover(dns_names: Iterable[str], ip_addresses: Iterable[str], host: str) -> bool:
    """Whether the alternative names of a certificate cover `host`, by Go's rules."""
    address = _address(host)
    if address is None:
        return any(dns_name_matches(name, host) for name in dns_names)
    return address in map(_address, ip_addresses)


def is_address(host: str) -> bool:
    """Whether a host is an IP address."""
    return _address(host) is not None


def resembles_address(host: str) -> bool:
    """Whether a host is probably a mistyped IP address, such as 10.0.0.300: no domain ends in a number."""
    labels = host.removesuffix(".").split(".")
    return len(labels) > 1 and labels[-1].isdigit() and not is_address(host)


def _address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        address = ipaddress.ip_address(host.partition("%")[0] if ":" in host else host)  # without its zone
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def dns_name_matches(pattern: str, host: str) -> bool:
    """Whether a DNS name in a certificate matches `host`, which may end with a dot.

    `*.` matches exactly one label. Names that are not well-formed match only if they are equal.
    """
    if not (pattern.isascii() and host.isascii()) or host in ("", "."):
        return False
    pattern, host = pattern.lower(), host.lower()
    name = host.removesuffix(".")
    if not _MATCHABLE.fullmatch(name):
        return pattern == host
    return pattern in (host, name) or ("." in name and pattern == "*." + name.partition(".")[2])


def missing_hosts(certificate: x509.Certificate, hosts: Iterable[str]) -> list[str]:
    """Returns the hosts for which a certificate is not valid."""
    names = CertificateNames(certificate)
    return [host for host in hosts if not names.covers(host)]
