"""Creates TLS contexts from the flags, for listeners and for connections to other servers."""

from __future__ import annotations

import shlex
import ssl
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, NamedTuple

from miniraft.certs import CertificateError
from miniraft.certs.contexts import EtcdContext, seekable
from miniraft.certs.remedies import weakness
from miniraft.common.system import read_named_file
from miniraft.server.tls.handshake import CertificateRules, ServerContext, enforce_rules, issue_no_tickets

if TYPE_CHECKING:
    from cryptography import x509

VERSIONS = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}

# etcd's names of the TLS 1.2 suites (the standard ones, and two shorter ones) -> OpenSSL's names. OpenSSL
# decides the order of preference, as Go does in etcd.
CIPHER_SUITES = {
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA": "ECDHE-ECDSA-AES128-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA": "ECDHE-ECDSA-AES256-SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA": "ECDHE-RSA-AES128-SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA": "ECDHE-RSA-AES256-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256": "ECDHE-ECDSA-AES128-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256": "ECDHE-RSA-AES128-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_RSA_WITH_AES_128_GCM_SHA256": "AES128-GCM-SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384": "AES256-GCM-SHA384",
    "TLS_RSA_WITH_AES_128_CBC_SHA": "AES128-SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA": "AES256-SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256": "AES128-SHA256",
}
# The TLS 1.3 suites may be named too, but are always enabled, as in etcd.
TLS13_SUITES = ("TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256")


class TlsError(OSError):
    """The TLS files or limits are unusable: no handshake could succeed."""

    def __init__(self, message: str, fix: str) -> None:
        super().__init__(f"{message}: {fix}")
        self.message = message
        self.fix = fix  # what to do


class TlsLimits(NamedTuple):
    """Versions are `TLS1.2` or `TLS1.3`; suites have etcd's names, and an empty tuple allows all."""

    min_version: str = "TLS1.2"
    max_version: str = ""  # empty: the highest
    cipher_suites: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class TlsOptions:
    """This end's certificate, and the requirements on the other end's. Files are PEM; empty means none."""

    cert_file: str = ""
    key_file: str = ""
    trusted_ca_file: str = ""  # empty, for outgoing connections: the system's CAs
    require_client_certificate: bool = False
    is_certificate_optional: bool = False  # the handshake passes without one, and the listener decides
    crl_file: str = ""  # the revoked certificates of clients, or of members
    allowed_hostnames: tuple[str, ...] = ()  # the other end's certificate must contain one of them
    allowed_common_names: tuple[str, ...] = ()
    limits: TlsLimits = field(default_factory=TlsLimits)
    flag_prefix: str = ""  # of the flags for these settings: "peer-" between members
    # Between members only
    checks_source: bool = True  # a caller's certificate must cover the address it calls from
    client_cert_file: str = ""  # for outgoing connections
    client_key_file: str = ""
    verifies_servers: bool = True

    @property
    def crl_file_in_force(self) -> str:
        """The revocation list; empty if no certificates are required, because it then locks nobody out."""
        return self.crl_file if self.require_client_certificate else ""

    @property
    def name_rules(self) -> CertificateRules:
        """The names that the other end's certificate must contain, for both directions."""
        return CertificateRules(
            allowed_common_names=self.allowed_common_names,
            allowed_hostnames=self.allowed_hostnames,
            flag_prefix=self.flag_prefix or "client-",
        )


# Contexts -------------------------------------------------------------------------------------
def server_context(tls: TlsOptions) -> ServerContext:
    """Returns the context for a listener. Raises TlsError."""

    def set_up(context: ssl.SSLContext) -> None:
        _set_protocols(context, tls.limits, ("h2", "http/1.1"))
        load_pair(context, f"--{tls.flag_prefix}", tls.cert_file, tls.key_file)

    context = ServerContext(ssl.PROTOCOL_TLS_SERVER, set_up)
    context.num_tickets = 1  # as in Go; OpenSSL's second one only costs time
    _trust_ca_file(context, tls)
    if tls.require_client_certificate:
        context.verify_mode = ssl.CERT_OPTIONAL if tls.is_certificate_optional else ssl.CERT_REQUIRED
        context.examine_chains()
        issue_no_tickets(context)
    enforce_rules(context, replace(tls.name_rules, crl_file=tls.crl_file))
    return context


def client_context(tls: TlsOptions) -> ssl.SSLContext:
    """Returns the context for a connection to another server, from the current files. Raises TlsError."""

    def set_up(context: ssl.SSLContext) -> None:
        _set_protocols(context, tls.limits, ("h2",))
        if tls.client_cert_file:
            load_pair(context, f"--{tls.flag_prefix}client-", tls.client_cert_file, tls.client_key_file)

    context = EtcdContext(ssl.PROTOCOL_TLS_CLIENT, set_up)
    _trust_ca_file(context, tls)
    if tls.verifies_servers:
        if not tls.trusted_ca_file:
            context.trust(None)
        context.examine_chains()
    else:
        context.verify_mode = ssl.CERT_NONE
    enforce_rules(context, replace(tls.name_rules, crl_file=tls.crl_file_in_force))
    return context


def _set_protocols(context: ssl.SSLContext, limits: TlsLimits, alpn_protocols: tuple[str, ...]) -> None:
    try:
        check_limits(limits)
    except ValueError as error:
        raise TlsError(
            str(error), "correct --tls-min-version, --tls-max-version and --cipher-suites"
        ) from None
    context.set_alpn_protocols(alpn_protocols)
    apply_limits(context, limits)


def _trust_ca_file(context: EtcdContext, tls: TlsOptions) -> None:
    if not tls.trusted_ca_file:
        return
    flag = f"--{tls.flag_prefix}trusted-ca-file"
    _read(flag, tls.trusted_ca_file)
    try:
        context.trust(tls.trusted_ca_file)
    except OSError as error:
        raise TlsError(
            f"{tls.trusted_ca_file} holds no certificate in PEM format ({error})", f"correct {flag}"
        ) from None


def load_pair(context: ssl.SSLContext, prefix: str, cert_file: str, key_file: str) -> None:
    """Loads a certificate and its key, whose flags begin with `prefix`. Raises TlsError."""
    _read(f"{prefix}cert-file", cert_file)
    key = _read(f"{prefix}key-file", key_file)
    if b"BEGIN ENCRYPTED" in key or b",ENCRYPTED" in key:
        raise TlsError(
            f"{key_file} is encrypted, and a server cannot ask for the passphrase",
            f"decrypt it with `openssl pkey -in {shlex.quote(key_file)} -out plain.key`, and use plain.key",
        )
    if b"PRIVATE KEY" not in key:
        raise TlsError(
            f"{key_file} holds no private key in PEM format",
            f"set {prefix}key-file to a file with BEGIN PRIVATE KEY",
        )
    try:
        with seekable(cert_file) as cert_path, seekable(key_file) as key_path:
            context.load_cert_chain(cert_path, key_path)
    except ssl.SSLError as error:
        if weak := weakness(error):
            raise TlsError(f"{cert_file} cannot be used, because {weak.cause}", weak.remedy) from None
        reason = (
            f"tls: private key does not match public key: {key_file} is not the key of {cert_file}"
            if error.reason == "KEY_VALUES_MISMATCH"
            else f"{cert_file} and {key_file} are not a certificate in PEM format and its key ({error})"
        )
        raise TlsError(
            reason, f"set {prefix}cert-file and {prefix}key-file to files that belong together"
        ) from None


def read_certificates(flag: str, file: str, *, is_own: bool) -> list[x509.Certificate]:
    """Returns the certificates in a file. Raises TlsError, also for some that OpenSSL would load.

    `is_own`: the first one is this member's, so its names and dates have to be readable too.
    """
    from cryptography import x509

    from miniraft.certs.reading import check_fields, reading

    content = _read(flag, file)
    if b"CERTIFICATE-----" not in content:
        raise TlsError(
            f"{file} holds no certificate in PEM format", f"set {flag} to a file with BEGIN CERTIFICATE"
        )
    try:
        with reading(file):
            certificates = x509.load_pem_x509_certificates(content)
            if is_own:
                check_fields(certificates[0])
    except CertificateError as error:
        raise TlsError(str(error), f"restore the file from a copy, or correct {flag}") from None
    return certificates


def _read(flag: str, file: str) -> bytes:
    """Reads a file. Raises a TlsError that names the file and its flag, which OpenSSL's errors do not."""
    try:
        return read_named_file(file)
    except OSError as error:
        raise TlsError(f"open {file}: {str(error.strerror).lower()}", f"correct {flag}") from None


# --tls-min-version, --tls-max-version and --cipher-suites --------------------------------------
def check_limits(limits: TlsLimits) -> None:
    """Raises ValueError, with etcd's wording, for limits that no connection could satisfy."""
    lowest, highest, suites = limits
    for version in (lowest, highest):
        if version and version not in VERSIONS:
            raise ValueError(f'unexpected TLS version "{version}" (must be one of: TLS1.2, TLS1.3)')
    if highest and lowest > highest:
        raise ValueError(f"min version ({lowest}) is greater than max version ({highest})")
    for suite in suites:
        if suite not in CIPHER_SUITES and suite not in TLS13_SUITES:
            raise ValueError(
                f'unexpected TLS cipher suite "{suite}" (must be one of: '
                f"{', '.join((*CIPHER_SUITES, *TLS13_SUITES))})"
            )
    if lowest == "TLS1.3" and suites:
        raise ValueError("cipher suites cannot be configured when only TLS1.3 is enabled")
    if highest == "TLS1.2" and suites and not _for_tls12(suites):
        raise ValueError("--cipher-suites has only TLS 1.3 suites, but --tls-max-version excludes TLS 1.3")


def apply_limits(context: ssl.SSLContext, limits: TlsLimits) -> None:
    """Sets the limits on a context. They must have passed `check_limits`."""
    context.minimum_version = VERSIONS[limits.min_version or "TLS1.2"]
    if limits.max_version:
        context.maximum_version = VERSIONS[limits.max_version]
    if not limits.cipher_suites:
        return
    if named := _for_tls12(limits.cipher_suites):
        context.set_ciphers(":".join(named))
    else:
        context.minimum_version = ssl.TLSVersion.TLSv1_3


def _for_tls12(suites: tuple[str, ...]) -> list[str]:
    return [CIPHER_SUITES[suite] for suite in suites if suite in CIPHER_SUITES]
