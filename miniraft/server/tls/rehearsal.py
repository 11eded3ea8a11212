"""A handshake of a member with itself, in memory: it shows what members with the same CA file will do."""

from __future__ import annotations

import ssl
from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

from miniraft.certs.remedies import NAME_MISMATCH
from miniraft.server.tls.context import TlsError, client_context, server_context

if TYPE_CHECKING:
    from miniraft.server.tls.context import TlsOptions

_ROUND_TRIPS = 3  # as many as a handshake can take


class Refusal(NamedTuple):
    """A failed handshake."""

    error: OSError
    is_of_caller: bool  # the listener refused the caller, and not the caller the listener


def rehearse(tls: TlsOptions) -> Refusal | None:
    """Returns why a connection would fail if both ends had these options, apart from the host name.

    The revocation list and the allowed names are left out: they apply to the certificates of others.
    """
    tls = replace(tls, crl_file="", allowed_hostnames=(), allowed_common_names=())
    if not (tls.flag_prefix and tls.trusted_ca_file):  # which CA the other end trusts is not known
        tls = replace(tls, trusted_ca_file=tls.cert_file, require_client_certificate=False)
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        server = server_context(tls).wrap_bio(to_server, to_client, server_side=True)
        client = client_context(tls).wrap_bio(to_client, to_server, server_hostname="localhost")
    except TlsError as error:
        return Refusal(error, is_of_caller=False)
    for end in (client, server) * _ROUND_TRIPS:
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            continue
        except ssl.SSLError as error:
            code = getattr(error, "verify_code", None)
            if code not in NAME_MISMATCH:  # which is checked last
                return Refusal(error, is_of_caller=end is server and code is not None)
    return None
