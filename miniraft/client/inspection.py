"""Reads what a member shows outside gRPC: its certificate and its pages, such as /metrics."""

from __future__ import annotations

import ssl
import time
from contextlib import suppress
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.certs.contexts import certificates_in
from miniraft.certs.hosts import CertificateNames
from miniraft.client.transport.certificates import Pem, make_context, secure
from miniraft.client.transport.endpoints import connect, host_and_port, uses_tls
from miniraft.common.fetch import Request
from miniraft.common.system import read_named_file

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from cryptography import x509

    from miniraft.client.transport.certificates import File


class Certificate(NamedTuple):
    """What an operator needs to know of a certificate."""

    begins_unix_seconds: float
    ends_unix_seconds: float
    subject: str
    issuer: str
    hosts: str  # as a text
    covers: Callable[[str], bool]  # whether it is for this host
    intermediates: tuple[Certificate, ...] = ()  # the CAs that a server has presented with it


def _describe(encoded: bytes, others: Sequence[bytes] = ()) -> Certificate:
    """Describes a certificate, and the intermediate CAs that it needs among `others`. Raises ValueError."""
    from miniraft.certs.expiry import own_chain
    from miniraft.certs.reading import from_der

    readable = [from_der(encoded)]
    for other in others:
        with suppress(ValueError):
            readable.append(from_der(other))
    own, *intermediates = map(_summary, own_chain(readable))
    return own._replace(intermediates=tuple(intermediates))


def _summary(found: x509.Certificate) -> Certificate:
    names = CertificateNames(found)
    begins, ends = found.not_valid_before_utc.timestamp(), found.not_valid_after_utc.timestamp()
    return Certificate(begins, ends, found.subject.rfc4514_string(), names.issuer, str(names), names.covers)


def _presented(session: ssl.SSLObject | ssl.SSLSocket) -> Certificate:
    """Describes the server's certificate after a handshake. Raises ValueError."""
    inner: Any = getattr(session, "_sslobj", None)
    chain = inner.get_unverified_chain() or ()  # public from Python 3.13 on
    others = [ssl.PEM_cert_to_DER_cert(certificate.public_bytes()) for certificate in chain[1:]]
    return _describe(session.getpeercert(binary_form=True) or b"", others)


def certificates_of_file(file: File) -> Iterator[Certificate | ValueError]:
    """Yields each certificate in a PEM file, or why it cannot be read. Raises OSError."""
    for encoded in certificates_in(file.data if isinstance(file, Pem) else read_named_file(file)):
        try:
            yield _describe(encoded)
        except ValueError as error:
            yield error


def certificate_at(
    url: str, timeout_seconds: float, cert: File | None, key: File | None, *, only_looks: bool = False
) -> Certificate:
    """Returns the certificate that a server presents, valid or not, without sending any request.

    `cert` and `key` are the client's own. With `only_looks`, the handshake is not completed, so that the
    server has no client certificate to refuse. Raises OSError and ValueError.
    """
    context = make_context(None, cert, key, verify=False)
    if only_looks:
        return _look_at(url, context, timeout_seconds)
    with secure(connect(url, timeout_seconds), url, context, timeout_seconds) as connection:
        return _presented(connection)


def _look_at(url: str, context: ssl.SSLContext, timeout_seconds: float) -> Certificate:
    """Returns a server's certificate, and closes the connection without the last message of the handshake.

    In TLS 1.3 that message has the client's certificate, so the server has none to refuse.
    """
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    host = "localhost" if url.startswith("unix") else host_and_port(url)[0]
    session = context.wrap_bio(incoming, outgoing, server_hostname=host)
    deadline = time.monotonic() + timeout_seconds
    with connect(url, timeout_seconds) as connection:
        while (left_seconds := deadline - time.monotonic()) > 0:
            with suppress(ssl.SSLWantReadError):
                session.do_handshake()
                return _presented(session)
            connection.settimeout(left_seconds)
            connection.sendall(outgoing.read())
            if received := connection.recv(1 << 16):
                incoming.write(received)
            else:
                incoming.write_eof()
    raise TimeoutError("timed out")


def read_page(url: str, path: str, timeout_seconds: float, context: Callable[[], ssl.SSLContext]) -> str:
    """Returns the body of an HTTP GET of `path`, such as /metrics. Raises OSError and ValueError.

    `context` is called if the URL uses TLS.
    """
    host = "localhost" if url.startswith("unix") else url.partition("://")[2]
    connection = connect(url, timeout_seconds)
    if uses_tls(url):
        with connection:  # the secured socket takes its place
            connection = secure(connection, url, context(), timeout_seconds)
    answer = Request(path).send_on(connection, host)
    if answer.status != HTTPStatus.OK:
        raise ValueError(f"HTTP status {answer.status}")
    return answer.text
