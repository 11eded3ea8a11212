"""Hosts that are network namespaces on one switch, with no way out. They need `unshare`, and no root."""

import subprocess
import sys

TAKEN_PORT = 2999
# Keeps a namespace until its input ends, and has a port in it.
_HOLD = (
    f"import socket, sys; s = socket.create_server(('', {TAKEN_PORT})); print(flush=True); sys.stdin.read()"
)


class Hosts:
    """`addresses` has the IP address of each name."""

    def __init__(self, names):
        self.addresses = {name: f"10.0.0.{number}" for number, name in enumerate(names, 1)}
        self._holders = {}

    def __enter__(self):
        self._hold("switch", "unshare", "--map-root-user", "--net")
        self._ip("switch", "link add switch up type bridge")
        for name, address in self.addresses.items():
            pid = self._hold(name, *self.on("switch"), "unshare", "--net")
            self._ip("switch", f"link add to-{name} up master switch type veth peer name eth0 netns {pid}")
            self._ip(name, "link set lo up", "link set eth0 up", f"address add {address}/24 dev eth0")
        return self

    def __exit__(self, *_):
        for holder in self._holders.values():
            holder.communicate()

    def on(self, name):
        """Returns the words before a command that is to run on a host."""
        return ["nsenter", f"--target={self._holders[name].pid}", "--user", "--net", "--preserve-credentials"]

    def _hold(self, name, *before):
        command = [*before, sys.executable, "-c", _HOLD]
        holder = self._holders[name] = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        assert holder.stdout.readline(), f"{' '.join(before)} has failed"
        return holder.pid

    def _ip(self, name, *commands):
        subprocess.run(
            [*self.on(name), "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True
        )
