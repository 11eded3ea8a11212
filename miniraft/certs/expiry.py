"""When a certificate stops working: its chain expires with the first of its certificates. Does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.certs.chains import is_signed_by

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

    from cryptography import x509

    from miniraft.certs.chains import Chain

_MAX_ISSUERS = 8  # in one chain; it bounds the work that a server's certificates can cause


def end_of(chain: Sequence[x509.Certificate]) -> datetime:
    """Returns when the first of some certificates expires."""
    return min(certificate.not_valid_after_utc for certificate in chain)


def chain_of(certificate: x509.Certificate, others: Sequence[x509.Certificate]) -> Chain:
    """Returns a certificate, followed by its issuers among `others`, as far up as they go.

    A CA that was renewed with its old key may be there twice. Either copy will do, so the later one counts.
    """
    chain = [certificate]
    while not _is_root(chain[-1]) and len(chain) <= _MAX_ISSUERS:
        issuers = [other for other in others if other not in chain and is_signed_by(chain[-1], other)]
        if not issuers:
            break
        chain.append(max(issuers, key=lambda issuer: issuer.not_valid_after_utc))
    return tuple(chain)


def own_chain(presented: Sequence[x509.Certificate]) -> Chain:
    """Returns the first certificate of a member's or client's file, and the intermediate CAs that it needs.

    A root in that file is left out, because the other end uses its own copy.
    """
    return chain_of(presented[0], [other for other in presented[1:] if not _is_root(other)])


def end_of_ca_file(
    trusted: Sequence[x509.Certificate], own_files: Sequence[Sequence[x509.Certificate]] = ()
) -> datetime:
    """Returns when a file of trusted CAs stops working. `own_files` are the certificates of its holder.

    An old CA may stay in the file beside the new one, so the chain that lasts longest counts. A root that has
    signed an intermediate CA in the file is no chain by itself. And whatever else the file has, it stops
    working with a CA that one of the holder's own certificates needs.
    """
    chains = [chain_of(ca, trusted) for ca in trusted]
    intermediates = [chain[0] for chain in chains if len(chain) > 1]
    lowest = [chain for chain in chains if not any(is_signed_by(ca, chain[0]) for ca in intermediates)]
    longest = max(map(end_of, lowest or chains))  # CAs that have signed each other leave no lowest one
    needed = [ca for own in own_files for ca in chain_of(own_chain(own)[-1], trusted)[1:]]
    return min([longest, *(ca.not_valid_after_utc for ca in needed)])


def _is_root(certificate: x509.Certificate) -> bool:
    return is_signed_by(certificate, certificate)
