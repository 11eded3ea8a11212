"""A DNS server on loopback that answers with SRV records."""

import contextlib
import io
import socket
import threading

import dns.asyncresolver
import dns.flags
import dns.message
import dns.rcode
import dns.rrset

from miniraft.client.transport import srv
from tests.support.patience import PATIENCE_SECONDS

SILENCE = "no answer"


class DnsServer:
    """Answers over UDP until it is closed.

    `records`: name -> list of (priority, weight, port, target), or an error code, or SILENCE.
    `resolv_conf` has further lines for the resolver's configuration.
    """

    def __init__(self, records, resolv_conf=""):
        self.records = records
        self._resolv_conf = resolv_conf
        self.asked = []
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind(("127.0.0.1", 0))
        self.port = self._socket.getsockname()[1]
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def _serve(self):
        while True:
            try:
                packet, sender = self._socket.recvfrom(4096)
            except OSError:
                return
            if not packet:
                return
            if response := self._answer(dns.message.from_wire(packet)):
                self._socket.sendto(response.to_wire(), sender)

    def _answer(self, query):
        name = query.question[0].name
        self.asked.append(name.to_text(omit_final_dot=True))
        response = dns.message.make_response(query)
        response.flags |= dns.flags.RA
        found = self.records.get(self.asked[-1], dns.rcode.NXDOMAIN)
        if found is SILENCE:
            return None
        if isinstance(found, dns.rcode.Rcode):
            response.set_rcode(found)
        else:
            texts = [" ".join(map(str, record)) for record in found]
            response.answer.append(dns.rrset.from_text(name, 60, "IN", "SRV", *texts))
        return response

    def resolver(self):
        resolver = dns.asyncresolver.Resolver(configure=False)
        resolver.port = self.port
        # Without a domain, that of the machine's name would be searched.
        resolver.read_resolv_conf(io.StringIO(f"nameserver 127.0.0.1\ndomain .\n{self._resolv_conf}"))
        return resolver

    def close(self):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as waking:
            waking.sendto(b"", ("127.0.0.1", self.port))
        self._thread.join(PATIENCE_SECONDS)
        self._socket.close()


@contextlib.contextmanager
def dns_records(monkeypatch, records, resolv_conf=""):
    """Makes the code under test query a server with these records."""
    server = DnsServer(records, resolv_conf)
    monkeypatch.setattr(srv, "make_resolver", server.resolver)
    try:
        yield server
    finally:
        server.close()
