"""Self-signed certificates for --auto-tls and --peer-auto-tls.

They protect against eavesdropping but not against impersonation: a self-signed certificate cannot be
verified, so members do not verify each other's, and listeners do not require one. As in etcd, they are
stored in <data-dir>/fixtures/client and <data-dir>/fixtures/peer and reused while both files exist, and
certificates given by flags take precedence.

Clients need either --insecure-skip-tls-verify, or --cacert with the member's fixtures/client/cert.pem.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from miniraft.certs import CertificateError
from miniraft.certs.chains import UNREADABLE
from miniraft.certs.directory import CertificateDirectory
from miniraft.certs.issue import MEMBER_USAGES, make_leaf, new_key
from miniraft.certs.reading import check_fields
from miniraft.datadir.disk import make_directory
from miniraft.server.reporting import log

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from miniraft.server.config.settings import ServerConfig

_CERTIFICATE, _KEY = "cert.pem", "key.pem"
_EXPIRY_WARNING = timedelta(days=30)
# Settings that have no effect with a self-signed certificate, and their neutral values. Those that restrict
# who may connect have already prevented the start (`config/certificates.py`).
_CLIENT_SETTINGS: dict[str, Any] = {"client_cert_file": "", "client_key_file": ""}
_PEER_SETTINGS: dict[str, Any] = {
    "peer_client_cert_file": "",
    "peer_client_key_file": "",
    "peer_skip_client_san_verification": False,
}


class SelfSignedError(ValueError):
    """A certificate cannot be created or reused. The message says why, and what to do."""


def with_self_signed(config: ServerConfig, data_directory: Path) -> ServerConfig:
    """Returns the configuration with the files of self-signed certificates, creating them if needed.

    Turns `peer_auto_tls` and `auto_tls` off where certificates were given. Blocks. Raises SelfSignedError.
    """
    if config.peer_auto_tls:
        config = _for_peers(config, data_directory / "fixtures" / "peer")
    if config.auto_tls:
        config = _for_clients(config, data_directory / "fixtures" / "client")
    return config


def _for_peers(config: ServerConfig, directory: Path) -> ServerConfig:
    if not config.makes_peer_certificate:
        log.event("warn", "ignoring peer auto TLS since certs given", cause="doubtful-setting")
        return replace(config, peer_auto_tls=False)
    _warn_of_settings("--peer-auto-tls", config, _PEER_SETTINGS)
    cert_file, key_file = _pair(directory, config.listen_peer_urls, config.self_signed_cert_validity_years)
    return replace(config, peer_cert_file=cert_file, peer_key_file=key_file, **_PEER_SETTINGS)


def _for_clients(config: ServerConfig, directory: Path) -> ServerConfig:
    if not config.makes_client_certificate:
        log.event("warn", "ignoring client auto TLS since certs given", cause="doubtful-setting")
        return replace(config, auto_tls=False)
    _warn_of_settings("--auto-tls", config, _CLIENT_SETTINGS)
    urls = (*config.listen_client_urls, *config.listen_client_http_urls)
    cert_file, key_file = _pair(directory, urls, config.self_signed_cert_validity_years)
    return replace(config, cert_file=cert_file, key_file=key_file, **_CLIENT_SETTINGS)


def _warn_of_settings(flag: str, config: ServerConfig, settings: dict[str, Any]) -> None:
    """Warns of settings without effect. As in etcd, clients are then not asked for a certificate."""
    named = [name for name, neutral in settings.items() if getattr(config, name) != neutral]
    if named:
        log.event(
            "warn",
            f"flags without effect because of {flag}: client certificates are not requested or checked",
            cause="doubtful-setting",
            flags=[f"--{name.replace('_', '-')}" for name in named],
            fix=f"to check client certificates, use certificates issued by a CA instead of {flag}",
        )


def _pair(directory: Path, urls: Iterable[str], validity_years: int) -> tuple[str, str]:
    """Returns the certificate and key file, creating them if either is missing."""
    directory = directory.absolute()
    cert_file, key_file = directory / _CERTIFICATE, directory / _KEY
    try:
        if cert_file.exists() and key_file.exists():
            _check_pair(cert_file, key_file)
        else:
            make_directory(directory)
            _make_pair(directory, urls, validity_years)
    except (OSError, CertificateError) as error:
        raise SelfSignedError(f"cannot create a certificate in {directory}: {error}") from error
    return str(cert_file), str(key_file)


def _check_pair(cert_file: Path, key_file: Path) -> None:
    remedy = f"remove {cert_file.parent}; the next start creates new ones"
    try:
        certificate = check_fields(x509.load_pem_x509_certificate(cert_file.read_bytes()))
        public_key = certificate.public_key()
        key = load_pem_private_key(key_file.read_bytes(), None)
    except UNREADABLE as error:
        raise SelfSignedError(f"{cert_file} and {key_file} cannot be read ({error}): {remedy}") from error
    if key.public_key() != public_key:
        raise SelfSignedError(f"{key_file} is not the key of {cert_file}: {remedy}")
    not_after = certificate.not_valid_after_utc
    if not_after - datetime.now(UTC) < _EXPIRY_WARNING:
        log.event(
            "warn",
            "the self-signed certificate has expired, or will soon",
            cause="certificate-expires",
            file=str(cert_file),
            not_after=not_after.isoformat(),
            fix=f"stop the member and {remedy}",
        )


def _make_pair(directory: Path, urls: Iterable[str], validity_years: int) -> None:
    hosts = [*dict.fromkeys(host for url in urls if (host := urlsplit(url).hostname))]
    key = new_key()
    certificate = make_leaf("etcd", hosts, MEMBER_USAGES, key, None, validity_years * 365)
    log.event(
        "warn",
        "automatically generate certificates",
        cause="self-signed",
        certificate_validity_bound_not_after=certificate.not_valid_after_utc.isoformat(),
    )
    files = CertificateDirectory(directory)
    files.write_key(_KEY, key, replace=True)
    files.write_certificate(_CERTIFICATE, certificate, replace=True)
    log.event("info", "created cert file", path=str(directory / _CERTIFICATE))
    log.event("info", "created key file", path=str(directory / _KEY))
