"""Self-signed certificates: when they are created, and how they interact with other TLS flags."""

import asyncio
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography import x509

from miniraft.server.config.checks import ConfigError
from miniraft.server.config.load import load
from miniraft.server.server import StartError, start_server
from miniraft.server.start.self_signed import SelfSignedError, with_self_signed
from tests.support.certificates import CertificateAuthority
from tests.support.servers import single_config

HTTPS = ("https://127.0.0.1:0", "https://[::1]:0", "https://localhost:0")


def config(tmp_path, **changes):
    return single_config(tmp_path, auto_tls=True, peer_auto_tls=True, listen_client_urls=HTTPS, **changes)


def certificate(path):
    return x509.load_pem_x509_certificate(Path(path).read_bytes())


def test_the_certificate_names_the_hosts_listened_on(tmp_path):
    effective = with_self_signed(config(tmp_path), tmp_path)
    names = (
        certificate(effective.cert_file).extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    )
    assert [str(address) for address in names.get_values_for_type(x509.IPAddress)] == ["127.0.0.1", "::1"]
    assert names.get_values_for_type(x509.DNSName) == ["localhost"]
    assert effective.peer_cert_file == str(tmp_path / "fixtures" / "peer" / "cert.pem")


def test_given_certificates_take_precedence(tmp_path, logged):
    issued = CertificateAuthority(tmp_path / "ca").issue("given")
    files = {"cert_file": issued.cert_file, "key_file": issued.key_file}
    files |= {f"peer_{name}": file for name, file in files.items()}
    effective = with_self_signed(config(tmp_path, **files), tmp_path)
    assert {name: getattr(effective, name) for name in files} == files
    assert not effective.peer_auto_tls, "members with real certificates check each other's"
    assert not (tmp_path / "fixtures").exists()
    assert [message for _, message, _ in logged] == [
        "ignoring peer auto TLS since certs given",
        "ignoring client auto TLS since certs given",
    ]


def test_a_certificate_for_calls_is_ignored_with_a_warning(tmp_path, logged):
    effective = with_self_signed(config(tmp_path, peer_client_cert_file="/calls.pem"), tmp_path)
    assert not effective.peer_client_cert_file
    ignored = [fields["flags"] for _, message, fields in logged if message.startswith("flags without effect")]
    assert ignored == [["--peer-client-cert-file"]]


def test_a_missing_key_causes_a_new_pair_to_be_created(tmp_path):
    effective = with_self_signed(config(tmp_path), tmp_path)
    before = certificate(effective.cert_file)
    (tmp_path / "fixtures" / "client" / "key.pem").unlink()
    again = with_self_signed(config(tmp_path), tmp_path)
    assert certificate(again.cert_file) != before
    assert again.cert_file == effective.cert_file


@pytest.mark.real_time
def test_invalid_files_are_reported_with_the_remedy(tmp_path):
    effective = with_self_signed(config(tmp_path), tmp_path)
    peer_key = (tmp_path / "fixtures" / "peer" / "key.pem").read_bytes()
    key_file = tmp_path / "fixtures" / "client" / "key.pem"
    for content, words in ((b"garbage", "cannot be read"), (peer_key, "is not the key of")):
        key_file.write_bytes(content)
        with pytest.raises(SelfSignedError, match=words) as caught:
            with_self_signed(config(tmp_path), tmp_path)
        assert f"remove {tmp_path / 'fixtures' / 'client'}" in str(caught.value)
    with pytest.raises(StartError, match="is not the key of"):
        asyncio.run(start_server(config(tmp_path, data_dir=str(tmp_path))))
    assert effective.key_file == str(key_file)


def test_an_expired_certificate_is_used_with_a_warning(tmp_path, logged):
    directory = tmp_path / "fixtures" / "client"
    issued = CertificateAuthority(tmp_path / "ca").issue("old", valid_days=1, started_days_ago=3)
    directory.mkdir(parents=True)
    for source, name in ((issued.cert_file, "cert.pem"), (issued.key_file, "key.pem")):
        shutil.copyfile(source, directory / name)
    with_self_signed(replace(config(tmp_path), peer_auto_tls=False), tmp_path)
    ((level, message, fields),) = logged
    assert (level, "expired" in message, str(directory) in fields["fix"]) == ("warn", True, True)


def test_auto_tls_flags_are_validated(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    words = ["--auto-tls", "--listen-client-urls=https://127.0.0.1:1"]
    words += ["--advertise-client-urls=https://127.0.0.1:1"]
    loaded = load(words, {})
    assert loaded.warnings == []
    with pytest.raises(ConfigError, match="selfSignedCertValidity is invalid"):
        load([*words, "--self-signed-cert-validity=0"], {})
    assert (
        load([*words, "--self-signed-cert-validity=9000"], {}).config.self_signed_cert_validity_years == 1000
    )
    assert load(["--self-signed-cert-validity=0"], {}).config, "ignored without auto TLS"
    (warning,) = load(["--peer-auto-tls"], {}).warnings
    assert warning.message.startswith("scheme is http or unix while TLS flags are present")
    assert warning.fields["flags"] == "--peer-auto-tls"
