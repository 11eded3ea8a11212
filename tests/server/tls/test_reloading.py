"""Reloads of certificate files: which are loaded, and the warnings afterwards."""

import asyncio
import errno
import logging
import shutil
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from miniraft.server.tls import context, reloading
from miniraft.server.tls.context import TlsOptions
from tests.support.certificates import CertificateAuthority
from tests.support.waiting import eventually

pytestmark = pytest.mark.real_time


# Each line is what happens between two looks at the files.
ROTATIONS = {
    "correct": (["trust-both", "", "switch-server switch-caller", "", "trust-new"], 0),
    "all at once, but seen halfway": (["trust-new", "switch-server switch-caller"], 0),
    "certificates forgotten": (["trust-both", "", "trust-new"], 1),
    "caller's certificate forgotten": (["trust-both", "", "switch-server", "", "trust-new"], 1),
    "CA forgotten": (["switch-server"], 1),
    "caller's certificate first": (["switch-caller"], 1),
}


@pytest.mark.parametrize("prefix", ["peer-", ""])
@pytest.mark.parametrize(("steps", "peer_warnings"), ROTATIONS.values(), ids=ROTATIONS)
def test_a_rotation_warns_once_if_peers_would_be_refused(
    steps, peer_warnings, prefix, tmp_path, monkeypatch, caplog
):
    old, new = (CertificateAuthority(tmp_path / name, name) for name in ("old", "new"))
    issued = {name: old.issue(name) for name in ("server", "caller")}
    trusted, new_ca = Path(old.cert_file), Path(new.cert_file).read_bytes()
    remaining = [*steps, "", "", ""]

    def take_step(_):
        if not remaining:
            raise EOFError
        for verb, _, name in (action.partition("-") for action in remaining.pop(0).split()):
            if verb == "trust":
                trusted.write_bytes(trusted.read_bytes() + new_ca if name == "both" else new_ca)
            else:
                renewed = new.issue(name)
                shutil.move(renewed.cert_file, issued[name].cert_file)
                shutil.move(renewed.key_file, issued[name].key_file)

    server, caller = issued.values()
    calling = {"client_cert_file": caller.cert_file, "client_key_file": caller.key_file} if prefix else {}
    tls = TlsOptions(server.cert_file, server.key_file, old.cert_file, True, flag_prefix=prefix, **calling)
    monkeypatch.setattr(reloading, "sleep", AsyncMock(side_effect=take_step))
    with pytest.raises(EOFError):
        asyncio.run(reloading.ReloadingContext(tls).follow_files(1))
    warnings = [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]
    # Clients may trust another CA than the one that has issued their own certificates.
    assert len(warnings) == (peer_warnings if prefix else 0)
    assert all("--peer-cert-file=" in line and "--peer-trusted-ca-file=" in line for line in warnings)


def follow(listener, monkeypatch, *steps):
    """Lets the listener look at its files once after each step."""
    remaining = list(steps)

    def take_step(_):
        if not remaining:
            raise EOFError
        remaining.pop(0)()

    monkeypatch.setattr(reloading, "sleep", AsyncMock(side_effect=take_step))
    with pytest.raises(EOFError):
        asyncio.run(listener.follow_files(1))


def nothing():
    pass


def warnings_in(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.parametrize("code", [errno.EACCES, errno.EMFILE])
def test_files_that_could_not_be_read_are_loaded_once_they_can(tmp_path, monkeypatch, caplog, code):
    def refuse(_file):
        raise OSError(code, "the cause")

    ca = CertificateAuthority(tmp_path)
    issued = ca.issue("server")
    listener = reloading.ReloadingContext(TlsOptions(issued.cert_file, issued.key_file))
    earlier = listener.context
    ca.issue("server")
    with monkeypatch.context() as fault:
        fault.setattr(context, "read_named_file", refuse)
        follow(listener, monkeypatch, nothing, nothing, nothing, fault.undo)
    assert listener.context is not earlier
    (warning,) = warnings_in(caplog)
    assert "the cause" in warning


def test_a_damaged_certificate_for_calling_peers_is_not_loaded(tmp_path, monkeypatch, caplog):
    ca = CertificateAuthority(tmp_path)
    server, caller = ca.issue("server"), ca.issue("caller")
    calling = {"client_cert_file": caller.cert_file, "client_key_file": caller.key_file}
    listener = reloading.ReloadingContext(TlsOptions(server.cert_file, server.key_file, **calling))
    earlier = listener.context
    Path(caller.cert_file).write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    follow(listener, monkeypatch, nothing)
    assert listener.context is earlier
    (warning,) = warnings_in(caplog)
    assert caller.cert_file in warning


@pytest.mark.parametrize("side", ["client", "peer"])
def test_a_reload_gives_the_warnings_of_a_start(tmp_path, monkeypatch, start_member, on_loop, logged, side):
    def warnings():
        return [message for level, message, _ in logged if level == "warn"]

    ca = CertificateAuthority(tmp_path / "ca")
    issued, urls = ca.issue("member"), ("https://127.0.0.1:0",)
    flags = {
        "client": ("cert_file", "key_file", "listen_client_urls", "advertise_client_urls"),
        "peer": ("peer_cert_file", "peer_key_file", "listen_peer_urls", "initial_advertise_peer_urls"),
    }
    monkeypatch.setattr(reloading, "sleep", lambda _: asyncio.sleep(0.01))
    start_member(**dict(zip(flags[side], (issued.cert_file, issued.key_file, urls, urls), strict=True)))
    logged.clear()
    ca.issue("member", hosts=("elsewhere.example",), valid_days=2)
    Path(issued.key_file).chmod(0o644)
    on_loop(eventually(lambda: len(warnings()) >= 3, lambda: str(logged)))
    expiry, host, key = warnings()
    assert expiry == "certificate expires soon"
    assert "does not cover the advertised host" in host
    assert "can be read by every user" in key
