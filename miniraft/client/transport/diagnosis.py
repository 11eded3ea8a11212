"""Finds out why a connection failed, and what to do about it.

Nothing here runs while requests succeed. After a failure the endpoint is probed with plain sockets: does its
name resolve, does the port accept connections, does it speak TLS, is its certificate valid, does it require a
client certificate, does the member have a leader.

Advice names settings by etcdctl's flags; `diagnose` says it with the parameters of the Python client.
"""

from __future__ import annotations

import math
import socket
import ssl
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from miniraft.certs.contexts import EtcdContext
from miniraft.certs.remedies import EXPIRED, NAME_MISMATCH, OUT_OF_DATE, UNKNOWN_CA, weakness
from miniraft.client.transport.certificates import clear_tls_errors, make_context, secure
from miniraft.client.transport.endpoints import connect, host_and_port, uses_tls
from miniraft.common.advice import Advice, Setting, Words
from miniraft.common.system import REFUSAL_SECONDS

if TYPE_CHECKING:
    from miniraft.client.transport.certificates import Files

_PROBE_TIMEOUT_SECONDS = 1.0
# A member that has just lost its majority notices within two election timeouts: wait that long.
_ANSWER_TIMEOUT_SECONDS = 3.0
# An HTTP/2 server first sends a SETTINGS frame: 3 bytes of length, then the type.
_HTTP2_TYPE_AT, _HTTP2_SETTINGS = 3, b"\4\0"
_HTTP2_GREETING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"  # preface, empty SETTINGS
_PEER_PORT = 2380  # and 12380, 22380, ... where several members are on one machine
_ENDPOINTS, _CACERT, _CERT, _KEY = map(Setting, ("--endpoints", "--cacert", "--cert", "--key"))
_PARAMETERS = Words(
    {"--endpoints": "the endpoints", "--cacert": "cacert=", "--cert": "cert=", "--key": "key="}
)


class Cause(NamedTuple):
    """What went wrong, in a few words, and what to do next."""

    summary: str
    advice: str
    is_permanent: bool = False  # retrying does not help
    is_silent: bool = False  # the address accepts connections, and then says nothing
    advises_start: bool = False  # the advice is to start a member
    lacks_quorum: bool = False  # the member itself is up
    brief: str = ""  # if set, it replaces both summary and advice in a line about one of many endpoints


class Diagnosis(NamedTuple):
    """A `Cause` as one text, for users of the Python client."""

    text: str
    is_permanent: bool


class _Endpoint(NamedTuple):
    """The endpoint to probe, with a timeout in seconds for each step."""

    url: str
    host: str
    port: int
    socket_path: str
    timeout: float
    files: Files
    verifies_servers: bool
    server_name: str
    given_context: ssl.SSLContext | None  # the user's, instead of the files

    @property
    def peer_port_hint(self) -> str:
        """A hint to put before advice on certificates if the port looks like a peer port; else empty."""
        if self.port % 10_000 != _PEER_PORT:
            return ""
        return f"Is {self.port} the peer port? Then give a client URL of the member. Otherwise: "


def find_cause(
    url: str,
    files: Files,
    *,
    verify: bool = True,
    timed_out: bool = False,
    timeout: float = math.inf,
    server_name: str = "",
    given_context: ssl.SSLContext | None = None,
) -> Cause:
    """Probes an endpoint and returns why a request to it failed.

    `timed_out`: the request failed by its timeout, not by an error. `timeout` is in seconds, for each step.
    `verify` and `server_name` say how the server's certificate is checked; `given_context` replaces `files`.
    """
    is_socket = url.startswith("unix")
    where = ("localhost", 0, url.partition("://")[2]) if is_socket else (*host_and_port(url), "")
    endpoint = _Endpoint(url, *where, timeout, files, verify, server_name, given_context)
    try:
        connection = _connect(endpoint)
    except OSError as error:
        return _connect_cause(endpoint, error)
    with connection:
        connection.settimeout(min(_ANSWER_TIMEOUT_SECONDS, timeout))
        try:
            if uses_tls(url):
                return _probe_tls(endpoint, connection)
            return _probe_plain(endpoint, connection, timed_out=timed_out)
        finally:
            clear_tls_errors()


def diagnose(
    url: str, files: Files, timeout: float, context: ssl.SSLContext | None = None
) -> Diagnosis | None:
    """Returns why a member closes connections; None if it does not, or if the files are being replaced.

    `context` is that of the connection that failed.
    """
    try:
        if isinstance(context, EtcdContext):
            verify = context.verify_mode != ssl.CERT_NONE
            cause = find_cause(url, files, timeout=timeout, verify=verify, server_name=context.server_name)
        else:
            cause = find_cause(url, files, timeout=timeout, given_context=context)
    except (OSError, ValueError):
        return None
    if cause is HEALTHY:
        return None
    return Diagnosis(f"{cause.summary}. {_PARAMETERS.render(cause.advice)}".rstrip("."), cause.is_permanent)


HEALTHY = Cause(
    "the connection was lost, but the member is healthy now",
    "Try again; if it happens often, check the member's log.",
)

_SILENT = Cause(
    "it accepts connections but does not answer",
    "The member hangs, is starting or waits for others: check its log. Or another kind of server listens"
    " there.",
    is_silent=True,
)

_CLOSING = Cause(
    "it accepts connections and closes them at once",
    "The member is starting, or has stopped behind a proxy: check its log. Or another kind of server listens"
    " there.",
    is_silent=True,
)


def _connect(endpoint: _Endpoint) -> socket.socket:
    return connect(endpoint.url, max(min(_PROBE_TIMEOUT_SECONDS, endpoint.timeout), REFUSAL_SECONDS))


def _connect_cause(endpoint: _Endpoint, error: OSError) -> Cause:
    where = endpoint.socket_path or f"{endpoint.host}:{endpoint.port}"
    if isinstance(error, socket.gaierror):
        return Cause(
            f"the name {endpoint.host!r} has no address ({error.strerror or error})",
            Advice(
                "The name of a container or pod resolves only in its network, and only while it runs. Start"
                " the member if it is down, or give another address in ",
                _ENDPOINTS,
                ".",
            ),
            advises_start=True,
            brief="down, or unknown host",
        )
    if isinstance(error, ConnectionRefusedError):
        return Cause(
            f"connection refused: nothing listens on {where}",
            Advice(
                "If the member is still starting, try again in a moment. Otherwise start it, or give its"
                " client URL with ",
                _ENDPOINTS,
                ".",
            ),
            advises_start=True,
        )
    if isinstance(error, TimeoutError):
        return Cause(
            f"timeout: {where} does not answer at all",
            "The host is down, or a firewall drops the packets. Check the address and the port.",
        )
    if isinstance(error, FileNotFoundError):
        return Cause(f"there is no socket at {where}", Advice("Check the path in ", _ENDPOINTS, "."))
    text = error.strerror or str(error)
    return Cause(
        f"no connection to {where}: {text[:1].lower()}{text[1:]}", "Check the address and the network."
    )


def _probe_plain(endpoint: _Endpoint, connection: socket.socket, *, timed_out: bool) -> Cause:
    silence = _CLOSING
    try:
        answer = _ask_health(connection, endpoint)
    except OSError as error:
        answer = b""
        if isinstance(error, TimeoutError):
            silence = _SILENT
    if answer.startswith(b"HTTP/") and b"HTTPS server" not in answer:
        return _health_cause(answer)
    if answer.startswith(_HTTP2_SETTINGS, _HTTP2_TYPE_AT):
        return Cause(
            "it speaks only gRPC, and closed the connection",
            "Is it the peer port (2380)? Give a client URL of the member.",
        )
    if _speaks_tls(endpoint):
        return Cause(
            "http was used for a port that expects https",
            Advice(f"Write https://{endpoint.host}:{endpoint.port} in ", _ENDPOINTS, ", with ", _CACERT)
            + Advice(" (and, if members ask for client certificates, ", _CERT, " and ", _KEY, ")."),
            is_permanent=True,
        )
    if timed_out:
        return _SILENT
    if not answer:
        return silence
    return Cause(
        "it answers, but not in HTTP",
        Advice("Another kind of server listens there: check the port in ", _ENDPOINTS, "."),
    )


def _probe_tls(endpoint: _Endpoint, connection: socket.socket) -> Cause:
    context = endpoint.given_context
    if context is None:
        context = make_context(
            *endpoint.files, verify=endpoint.verifies_servers, server_name=endpoint.server_name
        )
        # A TLS server ignores the second name. For a plain one, it ends the "request", which it then refuses.
        context.set_alpn_protocols(["http/1.1", "\r\n\r\n"])
    try:
        secured = secure(connection, endpoint.url, context, min(_ANSWER_TIMEOUT_SECONDS, endpoint.timeout))
    except ssl.SSLCertVerificationError as error:
        return _certificate_cause(endpoint, error)
    except OSError as error:
        # A TLS server, even one that hangs now, would log a plain request as the user's mistake.
        may_use_tls = isinstance(error, TimeoutError) or "ALERT" in str(error)
        if not may_use_tls and _speaks_only_http(endpoint):
            return _expects_http(endpoint)
        return _handshake_cause(endpoint, error)
    with secured:
        try:
            if endpoint.given_context and _answers_in_http2(secured):  # that context offers nothing else
                return HEALTHY
            answer = _ask_health(secured, endpoint)
        except TimeoutError:
            return _SILENT
        except OSError as error:
            return _handshake_cause(endpoint, error, is_over=True)
    if answer.startswith(b"HTTP/"):
        return _health_cause(answer)
    return _handshake_cause(endpoint, ConnectionError("it closed the connection"), is_over=True)


def _answers_in_http2(connection: socket.socket) -> bool:
    with suppress(ConnectionError, ssl.SSLEOFError):  # the reason may still be there to read
        connection.sendall(_HTTP2_GREETING)
    return bool(connection.recv(1))


def _expects_http(endpoint: _Endpoint) -> Cause:
    return Cause(
        "https was used for a port that expects http",
        Advice(f"Write http://{endpoint.host}:{endpoint.port} in ", _ENDPOINTS)
        + Advice(", or leave out ", _CACERT, ", ", _CERT, " and ", _KEY, "."),
        is_permanent=True,
    )


def _handshake_cause(endpoint: _Endpoint, error: OSError, *, is_over: bool = False) -> Cause:
    """Returns why the server closed the connection.

    `is_over`: the handshake had succeeded. With TLS 1.3 the server checks our certificate only after that.
    """
    reason = str(getattr(error, "reason", "") or error).lower().replace("_", " ")
    has_alert = any(words in reason for words in _CLIENT_CERTIFICATE_ALERTS)
    # Which SSL error stands for a close without an alert depends on Python and its OpenSSL.
    if not is_over and isinstance(error, ConnectionError | ssl.SSLEOFError | ssl.SSLZeroReturnError):
        return _CLOSING
    if isinstance(error, TimeoutError):
        return Cause(
            "it accepts connections but the TLS handshake gets no answer",
            _SILENT.advice,
            is_silent=True,
        )
    cert = endpoint.files[1]
    if has_alert and endpoint.given_context:
        return Cause(
            f"the server finds no client certificate that it accepts in ssl_context ({reason})",
            f"{endpoint.peer_port_hint}Load one that the member's --trusted-ca-file has signed, with"
            " load_cert_chain().",
            is_permanent=True,
        )
    if has_alert and cert:
        return Cause(
            f"the server rejects the client certificate {cert} ({reason})",
            f"{endpoint.peer_port_hint}It must be valid, for client use, and signed by the member's"
            " --trusted-ca-file.",
            is_permanent=True,
        )
    if has_alert:
        return Cause(
            "the server asks for a client certificate, and none was given",
            Advice(
                f"{endpoint.peer_port_hint}Give ",
                _CERT,
                " and ",
                _KEY,
                ", signed by the CA it trusts.",
            ),
            is_permanent=True,
        )
    if is_over:  # a refusal without an alert looks like a restart
        refusal = "a proxy wants a client certificate"
        if cert or endpoint.given_context:
            refusal = (
                f"it or a proxy refuses the client certificate {cert or 'in ssl_context'}, which may be"
                " revoked or have a name that is not allowed"
            )
        return Cause(
            "it closed the connection after the TLS handshake",
            f"{endpoint.peer_port_hint}Either the member is restarting, or {refusal}. Try again; if this"
            " lasts, check the member's log.",
        )
    return Cause(f"the TLS handshake failed ({reason})", "Check the member's log for the reason.")


# The TLS alerts for a rejected or missing client certificate. "decrypt error": it was signed by a CA
# of the same name with another key; "certificate unknown", "unsupported certificate": it is not for client
# use.
_CLIENT_CERTIFICATE_ALERTS = (
    "certificate required",
    "handshake failure",
    "unknown ca",
    "bad certificate",
    "certificate expired",
    "certificate revoked",
    "decrypt error",
    "certificate unknown",
    "unsupported certificate",
)


def _certificate_cause(endpoint: _Endpoint, error: ssl.SSLCertVerificationError) -> Cause:
    code = error.verify_code
    if code in UNKNOWN_CA and endpoint.given_context:
        return Cause(
            "the server's certificate is signed by an authority unknown to ssl_context",
            f"{endpoint.peer_port_hint}Load that CA's certificate with load_verify_locations().",
            is_permanent=True,
        )
    if code in UNKNOWN_CA:
        trusted = endpoint.files[0] or "the system's CAs"
        return Cause(
            f"the server's certificate is signed by an authority unknown to {trusted}",
            endpoint.peer_port_hint
            + Advice("Give the CA certificate that signed the server's with ", _CACERT, "."),
            is_permanent=True,
        )
    if code in NAME_MISMATCH:
        names = ", ".join(_certificate_names(endpoint)) or "no name at all"
        return Cause(
            f"the server's certificate is not for {endpoint.server_name or endpoint.host}: it is for {names}",
            "With secure discovery, its SAN must cover the domain itself."
            if endpoint.server_name
            else Advice(
                "Use one of these in ", _ENDPOINTS, ", or make a certificate whose SAN covers the address."
            ),
            is_permanent=True,
        )
    if code in OUT_OF_DATE:
        state = "has expired" if code == EXPIRED else "is not valid yet"
        return Cause(
            f"the server's certificate {state}",
            "Renew it (etcd reads the new files without a restart), and check this machine's clock.",
            is_permanent=True,
        )
    if weak := weakness(error):
        advice = f"{weak.remedy[0].upper()}{weak.remedy[1:]}"
        return Cause(f"the server's certificate is refused: {weak.cause}", advice, is_permanent=True)
    return Cause(
        f"the server's certificate does not verify: {error.verify_message}",
        Advice("Check ", _CACERT, " and the server's certificate."),
        is_permanent=True,
    )


def _certificate_names(endpoint: _Endpoint) -> list[str]:
    """Returns the names and addresses in the server's certificate."""
    from cryptography import x509

    try:
        with _connect(endpoint) as connection, _trusting_context().wrap_socket(connection) as secured:
            encoded = secured.getpeercert(binary_form=True) or b""
        certificate = x509.load_der_x509_certificate(encoded)
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (OSError, ValueError, x509.ExtensionNotFound):
        return []
    return [str(name.value) for name in names]


def _trusting_context() -> ssl.SSLContext:
    """Returns a context that accepts any certificate. It is only for probes, which send no data over it."""
    return make_context(None, None, None, verify=False)


def _speaks_tls(endpoint: _Endpoint) -> bool:
    try:
        with _connect(endpoint) as connection, _trusting_context().wrap_socket(connection):
            return True
    except ssl.SSLError as error:
        # An alert, such as for our missing certificate, also shows that it speaks TLS.
        return "ALERT" in (error.reason or "")
    except OSError:
        return False


def _speaks_only_http(endpoint: _Endpoint) -> bool:
    try:
        with _connect(endpoint) as connection:
            answer = _ask_health(connection, endpoint)
    except OSError:
        return False
    # One port can serve both schemes.
    return answer.startswith(b"HTTP/") and b"HTTPS server" not in answer and not _speaks_tls(endpoint)


def _ask_health(connection: socket.socket, endpoint: _Endpoint) -> bytes:
    """Requests /health and returns the start of the response."""
    request = f"GET /health HTTP/1.1\r\nHost: {endpoint.host}:{endpoint.port}\r\nConnection: close\r\n\r\n"
    # A server that has closed the connection may have sent the reason before: read it even if sending fails.
    with suppress(ConnectionError, ssl.SSLEOFError):
        connection.sendall(request.encode("ascii", "replace"))
    answer = b""
    while len(answer) < 4096:
        piece = connection.recv(4096)
        if not piece:
            break
        answer += piece
    return answer


# One member cannot tell whether the others are down, or whether it is cut off from them.
_WITHOUT_MAJORITY = (
    "If other members serve, a network partition may have cut this one off."
    " Otherwise, start the members that are down."
)


def _health_cause(answer: bytes) -> Cause:
    if b"NO LEADER" in answer:
        return Cause(
            "the member is up but has no leader",
            _WITHOUT_MAJORITY,
            lacks_quorum=True,
            advises_start=True,
        )
    if b"RANGE ERROR" in answer:
        return Cause(
            "the member is up but cannot reach a majority of the cluster",
            _WITHOUT_MAJORITY,
            lacks_quorum=True,
            advises_start=True,
        )
    if b'"health"' in answer:
        return HEALTHY
    if answer.split(b" ", 2)[1:2] == [b"404"]:
        return Cause(
            "it speaks HTTP, but does not serve etcd's client API",
            "Is it the peer port (2380), or that of the web UI (2378)? Give a client URL of the member.",
        )
    return Cause(
        "it did not answer as etcd does",
        Advice("Is another server, or a proxy, listening there? Check ", _ENDPOINTS, "."),
    )
