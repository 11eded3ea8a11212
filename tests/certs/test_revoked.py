"""A renewal does not let the holder of a revoked certificate back in."""

import re
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding

from miniraft.certs import CertificateError
from miniraft.certs.directory import CertificateDirectory
from tests.certs.files import certs, content, read, without_syncs  # noqa: F401 (a fixture)


def revocation_list(directory, *files, encoding=Encoding.PEM, ca="ca", issuer=None):
    now = datetime.now(UTC)
    entries = [
        x509.RevokedCertificateBuilder(read(directory, file).serial_number, now).build() for file in files
    ]
    name = x509.Name.from_rfc4514_string(issuer) if issuer else read(directory, ca).subject
    builder = x509.CertificateRevocationListBuilder(name, now, now, [], entries)
    key = CertificateDirectory(directory).key(f"{ca}.key")
    return builder.sign(key, hashes.SHA256()).public_bytes(encoding)


@pytest.mark.medium
@pytest.mark.parametrize("words", [[], ["--member=n1", "--member=n2", "--client=ada"]])
@pytest.mark.parametrize("form", ["PEM", "DER", "the second of two lists"])
def test_a_revoked_certificate_is_not_renewed(tmp_path, form, words):
    certs(tmp_path, "--member=n1", "--member=n2", "--client=ada", "--days=10")
    encoding = Encoding.DER if form == "DER" else Encoding.PEM
    first = revocation_list(tmp_path) if form == "the second of two lists" else b""
    (tmp_path / "revoked").write_bytes(first + revocation_list(tmp_path, "client-ada", encoding=encoding))
    (tmp_path / "revoked-peers").write_bytes(revocation_list(tmp_path, "n2-peer", ca="peer-ca"))
    before = content(tmp_path)
    warnings = certs(tmp_path, "--renew", *words)
    named = re.findall(
        rf"(\S+) is not renewed, because {re.escape(str(tmp_path))}/revoked\S* revokes it", warnings
    )
    assert sorted(named) == ["client-ada.crt", "n2-peer.crt"]
    renewed = {name for name, pem in content(tmp_path).items() if pem != before[name]}
    assert renewed == {"client.crt", "n1-server.crt", "n1-peer.crt", "n2-server.crt"}

    assert "--new-key client-ada" in warnings
    assert certs(tmp_path, "--new-key", "client-ada") == ""
    assert content(tmp_path)["client-ada.key"] != before["client-ada.key"]


@pytest.mark.parametrize(("name", "encoding"), [("revoked", Encoding.PEM), ("ca.crl", Encoding.DER)])
def test_a_damaged_revocation_list_prevents_the_renewal(tmp_path, name, encoding):
    certs(tmp_path, "--days=10")
    (tmp_path / name).write_bytes(revocation_list(tmp_path, "client", encoding=encoding)[:-40])
    before = content(tmp_path)
    with pytest.raises(CertificateError, match=f"cannot read the revocation list .*{name}: it is damaged"):
        certs(tmp_path, "--renew")
    assert content(tmp_path) == before


@pytest.mark.parametrize("file", ["client", "n1-peer"])
@pytest.mark.parametrize("issuer", [None, "O=Acme,CN=miniraft authority"])
def test_only_the_serial_number_counts_as_for_a_member(tmp_path, file, issuer):
    """cfssl respells the name of a list's CA, and one list may be given for both of a member's ports."""
    certs(tmp_path, "--member=n1", "--days=10")
    (tmp_path / "all.crl").write_bytes(revocation_list(tmp_path, file, issuer=issuer))
    before = read(tmp_path, file)
    assert "Members compare only that number" in certs(tmp_path, "--renew")
    assert read(tmp_path, file) == before


def test_each_file_is_searched_once_however_many_certificates_are_due(tmp_path, monkeypatch):
    certs(tmp_path, "--member=n1", "--days=10")
    searched = []
    monkeypatch.setattr("miniraft.certs.revocations._lists_in", lambda path: searched.append(path) or [])
    certs(tmp_path, "--renew")
    assert searched == sorted(tmp_path.iterdir())


def test_other_files_are_not_taken_for_revocation_lists(tmp_path):
    certs(tmp_path, "--days=10")
    (tmp_path / "crlnumber").write_text("01\n")
    (tmp_path / "old.crl").mkdir()
    (tmp_path / "dangling").symlink_to("nowhere")
    assert certs(tmp_path, "--renew") == ""
