"""Turns each endpoint, as the user wrote it, into a URL with or without TLS."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.cli.failure import CommandError
from miniraft.client.transport.endpoints import address, uses_tls
from miniraft.client.transport.endpoints import connect as open_socket

if TYPE_CHECKING:
    from miniraft.cli.console import Console
    from miniraft.cli.options import Options

_HTTP2_GREETING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"  # preface, empty SETTINGS
_HTTP2_TYPE_AT, _HTTP2_SETTINGS = 3, b"\4\0"


def urls_of(options: Options, console: Console) -> dict[str, str]:
    """Maps each endpoint as it was written to its URL. Raises CommandError if none is valid.

    Others are left out with a warning: etcdctl treats them like members that are down.
    """
    urls: dict[str, str] = {}
    problems: list[CommandError] = []
    for endpoint in filter(None, options.endpoints):
        try:
            urls[endpoint] = url_of(endpoint, options, may_probe=console.connect is None)
        except CommandError as error:
            problems.append(error)
    if not urls:
        raise problems[0]
    for problem in problems:
        console.error_line(f"Warning: left out {problem.message}.")
    return urls


def url_of(endpoint: str, options: Options, *, may_probe: bool) -> str:
    """Returns the URL of an endpoint. Raises CommandError.

    TLS is chosen by its scheme, or else by that of the first endpoint, or else by the flags. If that leaves
    the choice open and `may_probe` is set, it connects to the server to find out.
    """
    first = options.endpoints[0].lower()
    has_scheme = first.startswith(("http://", "https://", "unixs:"))
    try:
        url = address(endpoint, tls=uses_tls(first) if has_scheme else options.wants_tls)
    except ValueError as error:
        raise CommandError(str(error)) from None
    # Two command lines are in use for servers with and without TLS, so the server decides: unix:// with
    # certificates, and --insecure-skip-tls-verify alone, which turns TLS on only since etcdctl 3.6.
    skips_verification = options["insecure-skip-tls-verify"]
    if url.startswith("unix:"):
        is_open = options.wants_tls or skips_verification
    else:
        is_open = skips_verification and not (has_scheme or "://" in endpoint or uses_tls(url))
    if is_open and may_probe and not _answers_without_tls(url, options.connect_timeout_seconds):
        return url.replace(":", "s:", 1)
    return url


def _answers_without_tls(url: str, timeout_seconds: float) -> bool:
    try:
        with open_socket(url, timeout_seconds) as connection:
            connection.sendall(_HTTP2_GREETING)
            return connection.recv(len(_HTTP2_GREETING)).startswith(_HTTP2_SETTINGS, _HTTP2_TYPE_AT)
    except OSError:
        return False
