"""How a seed's members and clients prove who they are: certificates, flags and connections."""

import secrets
from pathlib import Path
from typing import NamedTuple

import grpc

from miniraft.server.tls.context import TlsOptions
from tests.support.certificates import CertificateAuthority

ROOT, PASSWORD = "root", "secret"
CERTIFICATES, SIMPLE_TOKENS, JWT = "certificates", "simple tokens", "JWT"
_CHANNEL_OPTIONS = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
    ("grpc.use_local_subchannel_pool", 1),  # each client has its own connection, and its own backoff
)


class Security(NamedTuple):
    has_tls: bool
    login: str | None  # None: authentication is never enabled
    begins_with_authentication: bool

    @classmethod
    def plan(cls, random):
        login = random.choice((None, CERTIFICATES, CERTIFICATES, SIMPLE_TOKENS, JWT))
        has_tls = random.random() < 0.3 or login == CERTIFICATES
        return cls(has_tls, login, random.random() < 0.6 and login is not None)

    def __str__(self):
        when = "from the start" if self.begins_with_authentication else "later"
        users = f"authentication by {self.login} {when}" if self.login else "no authentication"
        return f"{'TLS' if self.has_tls else 'no TLS'}, {users}"


class Keys:
    """The files that a `Security` needs. With TLS, peers always show certificates."""

    def __init__(self, directory, security):
        self.scheme = "https" if security.has_tls else "http"
        self.has_tokens = security.login in (SIMPLE_TOKENS, JWT)
        self.flags = []
        self.as_peer = TlsOptions()
        self._ca = CertificateAuthority(directory)
        self._credentials = {}
        if security.has_tls:
            own, trusted = self._ca.issue("member"), self._ca.cert_file
            self.as_peer = TlsOptions(
                trusted_ca_file=trusted, client_cert_file=own.cert_file, client_key_file=own.key_file
            )
            for kind in ("", "peer-"):
                self.flags += [f"--{kind}cert-file={own.cert_file}", f"--{kind}key-file={own.key_file}"]
                if kind or not self.has_tokens:
                    self.flags += [f"--{kind}trusted-ca-file={trusted}", f"--{kind}client-cert-auth"]
        if security.login == JWT:
            (directory / "jwt.key").write_text(secrets.token_hex(32))
            self.flags.append(f"--auth-token=jwt,priv-key={directory / 'jwt.key'},sign-method=HS256,ttl=1h")

    def channel(self, url, user, reconnect_ms=100):
        """Returns a channel, with this user's certificate if there is TLS."""
        address = url.partition("//")[2]
        options = (
            *_CHANNEL_OPTIONS,
            ("grpc.initial_reconnect_backoff_ms", reconnect_ms),
            ("grpc.max_reconnect_backoff_ms", 2 * reconnect_ms),
        )
        if self.scheme == "http":
            return grpc.insecure_channel(address, options)
        if user not in self._credentials:
            own = self._ca.issue(user, hosts=())
            files = (self._ca.cert_file, own.key_file, own.cert_file)
            self._credentials[user] = grpc.ssl_channel_credentials(
                *(Path(file).read_bytes() for file in files)
            )
        return grpc.secure_channel(address, self._credentials[user], options)


def with_token(token):
    """Returns the metadata of a call."""
    return (("token", token),) if token else ()
