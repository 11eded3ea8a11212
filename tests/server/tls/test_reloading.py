"""The trial handshake after a reload of certificate files."""

import asyncio
import logging
import shutil
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from miniraft.server.tls import reloading
from miniraft.server.tls.context import TlsOptions
from tests.support.certificates import CertificateAuthority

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
