"""A TLS handshake without sockets."""

import contextlib
import ssl


def shake_hands(server, client, session=None):
    """Returns both ends of a connection in memory. The server forgets its session once they are dropped."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = (
        client.wrap_bio(to_client, to_server, server_hostname="localhost", session=session),
        server.wrap_bio(to_server, to_client, server_side=True),
    )
    for end in ends * 3:
        with contextlib.suppress(ssl.SSLWantReadError):
            end.do_handshake()
    with contextlib.suppress(ssl.SSLWantReadError):
        ends[0].read()  # the tickets of TLS 1.3
    return ends
