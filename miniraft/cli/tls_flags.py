"""Checks --cacert, --cert and --key, and loads their files."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from miniraft.cli.failure import bad_arguments
from miniraft.common.advice import Advice, Setting

if TYPE_CHECKING:
    import ssl

    from miniraft.cli.options import Options
    from miniraft.client.transport.certificates import TlsFiles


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
