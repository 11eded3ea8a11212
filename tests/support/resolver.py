"""Replaces the system's resolver in this process, so that a test decides what names mean and when."""

import socket

from miniraft.certs.hosts import is_address
from miniraft.server.network import names


class Resolver:
    """Knows the names in `hosts`, each with a list of addresses. Calls `before_answer` in every lookup."""

    def __init__(self, monkeypatch):
        self.hosts = {"localhost": ["127.0.0.1"]}
        self.asked = []
        self.before_answer = lambda: None
        self._parse = socket.getaddrinfo
        monkeypatch.setattr(socket, "getaddrinfo", self._forward)
        monkeypatch.setattr(socket, "getnameinfo", self._reverse)
        monkeypatch.setattr(names, "_lookups", {})

    def _forward(self, host, *more, **named):
        host = host.decode() if isinstance(host, bytes) else host
        if not host or is_address(host):
            return self._parse(host, *more, **named)
        self.asked.append(host)
        self.before_answer()
        if host not in self.hosts:
            raise socket.gaierror(socket.EAI_NONAME, "no such name")
        return [found for address in self.hosts[host] for found in self._parse(address, *more, **named)]

    def _reverse(self, address, _flags):
        self.before_answer()
        for name, addresses in self.hosts.items():
            if address[0] in addresses and name != "localhost":
                return name, "0"
        raise socket.gaierror(socket.EAI_NONAME, "no such name")
