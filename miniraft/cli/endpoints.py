"""Turns the flags into the way to each endpoint: a URL with or without TLS, and the certificates for it."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from miniraft.cli.failure import CommandError, bad_arguments
from miniraft.client.transport.endpoints import address, uses_tls
from miniraft.client.transport.endpoints import connect as open_socket
from miniraft.common.advice import Advice, Setting

if TYPE_CHECKING:
    import ssl

    from miniraft.cli.console import Console
    from miniraft.cli.options import Options
    from miniraft.client.transport.certificates import TlsFiles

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


def check_tls_flags(options: Options) -> None:
    """Raises CommandError if --cert, --key and --cacert do not fit together."""
    for name in ("cert", "key", "cacert"):
        if name in options.given and not options[name]:
            raise bad_arguments(f"empty string is passed to --{name} option")
    if bool(options["cert"]) != bool(options["key"]):
        raise bad_arguments(
            f"KeyFile and CertFile must both be present[key: {options['key']}, cert: {options['cert']}]",
            Advice(
                "Give both ",
                Setting("--cert"),
                " and ",
                Setting("--key"),
                ": the client certificate and its private key.",
            ),
        )


def tls_files(options: Options) -> TlsFiles[ssl.SSLContext]:
    """Returns the credentials for TLS connections.

    Raises CommandError (exit 128) for files that are missing or invalid.
    """
    from miniraft.client.transport.certificates import TlsFiles, make_context

    files = (options["cacert"], options["cert"], options["key"])
    try:
        verify = not options["insecure-skip-tls-verify"]
        return TlsFiles(files, partial(make_context, verify=verify, server_name=options.server_name))
    except ValueError as error:
        raise bad_arguments(
            str(error), "The files must be in PEM format, and the key must belong to the certificate."
        ) from None
    except OSError as error:
        problem = (error.strerror or str(error)).lower()
        raise bad_arguments(f"open {error.filename}: {problem}") from None


def http_context(options: Options) -> ssl.SSLContext:
    """Returns the TLS context for the pages that a member serves over HTTP/1.1."""
    from miniraft.client.transport.certificates import make_context

    files = (options["cacert"], options["cert"], options["key"])
    context = make_context(
        *files, verify=not options["insecure-skip-tls-verify"], server_name=options.server_name
    )
    context.set_alpn_protocols(["http/1.1"])
    return context
