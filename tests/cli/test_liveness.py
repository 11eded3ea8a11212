"""What `--lost` concludes if a member's host cannot be reached."""

import errno
import socket

import pytest

from miniraft.cli.liveness import look_for_member
from miniraft.common.loss import Observed, Permission, declare


def declare_lost(monkeypatch, error):
    """Declares n3 lost, while every connection to it fails with `error`."""

    def create_connection(*_, all_errors=False):
        raise error

    monkeypatch.setattr(socket, "create_connection", create_connection)
    probed = look_for_member((), ["http://n3.test:2380"], 1)
    survivors = [Observed(number, f"n{number}", is_voter=True) for number in (1, 2)]
    return declare("n3", [*survivors, Observed(3, "n3", is_voter=True, probed=probed)])


@pytest.mark.parametrize("code", [socket.EAI_NONAME, socket.EAI_AGAIN, socket.EAI_FAIL])
def test_a_failed_lookup_is_silence_and_the_operator_is_told(monkeypatch, code):
    loss = declare_lost(monkeypatch, socket.gaierror(code, "the lookup has failed"))
    assert loss.permission is Permission.REPLACE
    assert loss.caveat.startswith("--lost takes your word for n3, because the host name does not resolve")


@pytest.mark.parametrize("code", [errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL])
def test_a_silent_host_is_lost_although_its_second_address_needs_ipv6(monkeypatch, code):
    errors = ExceptionGroup("both addresses", [TimeoutError("timed out"), OSError(code, "no IPv6")])
    loss = declare_lost(monkeypatch, errors)
    assert (loss.permission, loss.caveat) == (Permission.REPLACE, "")
