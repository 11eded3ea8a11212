"""A certificate that cannot be read gets a message that names its file, wherever it is used."""

import asyncio
import logging
import shutil
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from miniraft.certs import CertificateError
from miniraft.certs.explain import explain
from miniraft.client.inspection import Certificate, certificates_of_file
from miniraft.member.auth.jwt_tokens import _load, _public_key
from miniraft.server.start.self_signed import SelfSignedError, _check_pair
from miniraft.server.tls import reloading
from miniraft.server.tls.context import TlsOptions
from tests.certs.files import DAMAGE, certs, content, damage, without_syncs  # noqa: F401 (a fixture)
from tests.server.config.certificate_flags import refused, warned

OF_THE_NAMES = list(DAMAGE)[:3]
OF_THE_NAMES_OR_KEY = list(DAMAGE)[:5]


@pytest.fixture
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    certs(tmp_path / "tls", "--member=n1", "--days=100")
    return tmp_path / "tls"


@pytest.mark.parametrize("kind", DAMAGE)
def test_certs_show(directory, kind):
    with pytest.raises(CertificateError, match=r"n1-peer\.crt contains a certificate that cannot be read"):
        explain(damage(directory / "n1-peer.crt", kind))


@pytest.mark.parametrize("kind", OF_THE_NAMES_OR_KEY)
@pytest.mark.parametrize(("file", "words"), [("n1-peer", "--renew"), ("peer-ca", "--new-key=n1")])
def test_certs(directory, kind, file, words):
    damage(directory / f"{file}.crt", kind)
    before = content(directory)
    with pytest.raises(CertificateError, match=f"/{file}.crt contains a certificate that cannot be read"):
        certs(directory, "--member=n1", words)
    assert content(directory) == before


@pytest.mark.parametrize("kind", DAMAGE)
def test_a_new_key_replaces_a_damaged_certificate(directory, kind):
    damage(directory / "n1-peer.crt", kind)
    assert "n1-peer.crt cannot be copied" in certs(directory, "--new-key=n1")
    assert warned(directory) == []


@pytest.mark.parametrize(
    ("file", "kind"), [*(("n1-peer", kind) for kind in OF_THE_NAMES_OR_KEY), ("peer-ca", "version")]
)
def test_the_start_of_a_member(directory, file, kind):
    assert str(damage(directory / f"{file}.crt", kind)) in refused(directory).message


def test_a_ca_with_an_unreadable_name_does_not_stop_a_member(directory):
    file = damage(directory / "ca.crt", "name of an unknown type", occurrences=2)
    (warning,) = warned(directory, peer_trusted_ca_file=file)
    assert "a CA whose name cannot be read" in str(warning)


@pytest.mark.parametrize("kind", OF_THE_NAMES_OR_KEY)
def test_the_start_with_a_self_signed_certificate(directory, kind):
    with pytest.raises(SelfSignedError, match=r"n1-peer\.crt and .* cannot be read"):
        _check_pair(damage(directory / "n1-peer.crt", kind), directory / "n1-peer.key")


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("file", "kind"), [*(("n1-server", kind) for kind in OF_THE_NAMES_OR_KEY), ("ca", "version")]
)
def test_a_reload_keeps_the_earlier_certificate(directory, file, kind, monkeypatch, caplog):
    files = (str(directory / name) for name in ("n1-server.crt", "n1-server.key", "ca.crt"))
    listener = reloading.ReloadingContext(TlsOptions(*files))
    earlier = listener.context
    damaged = damage(Path(shutil.copy(directory / f"{file}.crt", "new")), kind).replace(
        directory / f"{file}.crt"
    )
    monkeypatch.setattr(reloading, "sleep", AsyncMock(side_effect=[None, None, EOFError]))
    with pytest.raises(EOFError):
        asyncio.run(listener.follow_files(1))
    assert listener.context is earlier
    (warning,) = [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]
    assert str(damaged) in warning


@pytest.mark.parametrize("kind", OF_THE_NAMES)
def test_doctor_reads_the_other_certificates_of_a_file(directory, kind):
    bundle = Path("bundle.crt")
    bundle.write_text(
        damage(directory / "peer-ca.crt", kind).read_text() + (directory / "ca.crt").read_text()
    )
    assert [type(read) for read in certificates_of_file(bundle)] == [ValueError, Certificate]


def test_the_public_key_for_tokens(directory):
    pem = damage(directory / "client.crt", "version").read_bytes()
    with pytest.raises(ValueError, match="pub-key does not contain a valid key"):
        _load("pub-key", pem, _public_key, "ES256")
