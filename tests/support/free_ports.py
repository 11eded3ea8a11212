"""Ports that no other test gets."""

from collections import deque

from miniraft.testing.resources import HeldPorts

_MAX_RESERVATIONS = 200  # the test that made the oldest one finished long ago
_held = deque()


def free_ports(count):
    """Returns consecutive free ports of 127.0.0.1, reserved for this process even while unused."""
    if len(_held) == _MAX_RESERVATIONS:
        _held.popleft().close()
    _held.append(HeldPorts(count))
    return list(_held[-1].numbers)


def free_port():
    """Returns one free port."""
    return free_ports(1)[0]
