"""Three hosts, as network namespaces, with an emulated wide-area link between each two.

Peer traffic leaves a host through a TUN device, and a process forwards the IP packets with a delay. So the
members' own TCP stacks see the bandwidth, the queue and its losses, and the kernel needs no netem. Clients
reach each host through a veth pair, which is not limited.
"""

from __future__ import annotations

import fcntl
import math
import multiprocessing
import os
import select
import struct
import subprocess
import time
from collections import deque
from contextlib import ExitStack, suppress
from itertools import permutations
from typing import TYPE_CHECKING, NamedTuple

from benchmarks.clusters import spawn

if TYPE_CHECKING:
    from multiprocessing.connection import Connection

HOSTS = range(3)
_MTU_BYTES = 4000  # with 1500, forwarding would take much of the CPU time that the members need
_QUEUE_SECONDS = 0.1  # a packet that would wait longer is dropped
_TUNSETIFF = 0x400454CA
_IFF_TUN = 0x0001
_IFF_NO_PI = 0x1000
_PEER_NETWORK = bytes((192, 0, 2))


class Shape(NamedTuple):
    """The properties of every link, in each direction."""

    mbit_per_second: float = math.inf
    round_trip_ms: float = 0


def peer_address(host: int) -> str:
    """Returns a host's address on the emulated links."""
    return f"192.0.2.{host + 1}"


def client_address(host: int) -> str:
    """Returns a host's address for this process."""
    return f"198.18.{host}.2"


class Network:
    """The hosts, which exist until `resources` is closed. Needs a network namespace of its own."""

    def __init__(self, resources: ExitStack) -> None:
        self._holders: list[int] = []  # for each host, a process that keeps its namespace alive
        _configure([], "link set lo up")
        devices = [self._add_host(host, resources) for host in HOSTS]
        shapes, self._shapes = multiprocessing.Pipe(duplex=False)
        forwarder = multiprocessing.get_context("fork").Process(target=_forward, args=(devices, shapes))
        forwarder.start()
        resources.callback(forwarder.kill)

    def shape(self, shape: Shape) -> None:
        """Sets the bandwidth and delay of all links."""
        self._shapes.send(shape)

    def on(self, host: int) -> list[str]:
        """Returns the prefix of a command that runs on a host."""
        return ["nsenter", "--net", f"--target={self._holders[host]}"]

    def _add_host(self, host: int, resources: ExitStack) -> int:
        """Creates a host's network namespace and interfaces; returns the descriptor of its TUN device."""
        command = ["unshare", "--net", "sh", "-c", "echo; exec sleep infinity"]
        holder = resources.enter_context(spawn(command, stdout=subprocess.PIPE))
        resources.callback(holder.kill)
        if holder.stdout is None or not holder.stdout.readline():
            raise OSError("cannot create a network namespace")
        self._holders.append(holder.pid)
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        resources.callback(os.close, device)
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"wan", _IFF_TUN | _IFF_NO_PI))
        _configure(
            [],
            f"link set wan netns {holder.pid}",
            f"link add host{host} up type veth peer name lan netns {holder.pid}",
            f"address add 198.18.{host}.1/24 dev host{host}",
        )
        _configure(
            self.on(host),
            "link set lo up",
            "link set lan up",
            f"link set wan up mtu {_MTU_BYTES} txqueuelen 5000",
            f"address add {client_address(host)}/24 dev lan",
            f"address add {peer_address(host)}/24 dev wan",
        )
        return device


def _configure(prefix: list[str], *commands: str) -> None:
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


class _Link:
    """One direction between two hosts."""

    def __init__(self, target_device: int) -> None:
        self._target_device = target_device
        self._free_at = 0.0
        self._in_flight: deque[tuple[float, bytes]] = deque()  # with the time of arrival

    def send(self, packet: bytes, shape: Shape) -> None:
        now = time.monotonic()
        if self._free_at <= now + _QUEUE_SECONDS:
            self._free_at = max(self._free_at, now) + len(packet) * 8e-6 / shape.mbit_per_second
            self._in_flight.append((self._free_at + shape.round_trip_ms / 2000, packet))

    def deliver(self) -> float:
        """Delivers the packets that are due; returns when the next one is."""
        while self._in_flight and self._in_flight[0][0] <= time.monotonic():
            os.write(self._target_device, self._in_flight.popleft()[1])
        return self._in_flight[0][0] if self._in_flight else math.inf


def _forward(devices: list[int], shapes: Connection) -> None:
    links = {
        (devices[source], _PEER_NETWORK + bytes([target + 1])): _Link(devices[target])
        for source, target in permutations(HOSTS, 2)
    }
    shape = Shape()
    parent = os.getppid()
    with suppress(KeyboardInterrupt):
        while os.getppid() == parent:
            wait_seconds = min(link.deliver() for link in links.values()) - time.monotonic()
            readable, _, _ = select.select([*devices, shapes.fileno()], [], [], min(max(wait_seconds, 0), 1))
            for descriptor in readable:
                if descriptor == shapes.fileno():
                    shape = shapes.recv()
                    continue
                packet = os.read(descriptor, _MTU_BYTES)
                if link := links.get((descriptor, packet[16:20])):  # the IPv4 destination
                    link.send(packet, shape)
