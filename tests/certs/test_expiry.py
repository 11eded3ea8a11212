"""A chain expires with the first of its certificates, wherever one is shown, checked or renewed."""

from datetime import timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from miniraft.certs.explain import explain
from miniraft.client.inspection import certificate_at
from miniraft.server.config.certificates import check_reloaded
from miniraft.server.config.checks import Warnings
from miniraft.server.config.settings import ServerConfig
from miniraft.server.start.early_warnings import EarlyWarnings
from miniraft.tools.doctor.checks.certificates import expiry
from miniraft.tools.doctor.facts import Seen
from tests.certs.chains import CA, LOCALHOST, NOW, Certificate
from tests.certs.files import failed_renewal
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import MINIRAFT, Tls, running_server
from tests.tools.doctor.healthy_facts import cluster

ROOT = Certificate("root", None, [CA], days=(-900, 900))
MIDDLE = Certificate("middle", ROOT, [CA], days=(-900, 2))
LEAF = Certificate("leaf", MIDDLE, [x509.SubjectAlternativeName([LOCALHOST])], days=(-1, 300))
RENEWED_MIDDLE = Certificate("middle", ROOT, [CA], days=(-1, 800), new_key=lambda: MIDDLE.key)
OTHER_MIDDLE = Certificate("middle", ROOT, [CA], days=(-1, 700))
OLD_ROOT = Certificate("root", None, [CA], days=(-900, 1), new_key=lambda: ROOT.key)
UNUSED_ROOT = Certificate("unused", None, [CA], days=(-900, 1))
STRANGER = Certificate("stranger", None, [], days=(-1, 400))
MIDDLE_ENDS = f"{NOW + timedelta(days=2):%Y-%m-%d}"


def write(file, *certificates):
    """Writes the certificates, and beside them the key of the first."""
    file.write_bytes(b"".join(certificate.pem for certificate in certificates))
    key = certificates[0].key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    file.with_suffix(".key").touch(0o600)
    file.with_suffix(".key").write_bytes(key)
    return str(file)


@pytest.mark.parametrize(
    ("own", "trusted", "days"),
    [
        ([LEAF, MIDDLE], [ROOT], [2, 900]),
        ([LEAF], [MIDDLE, ROOT], [300, 2]),
        ([STRANGER], [ROOT, MIDDLE], [400, 2]),
        ([LEAF], [MIDDLE, OTHER_MIDDLE, ROOT], [300, 2]),
        ([STRANGER], [MIDDLE, OTHER_MIDDLE, ROOT], [400, 700]),
        ([LEAF], [MIDDLE, RENEWED_MIDDLE, ROOT], [300, 800]),
        ([LEAF, RENEWED_MIDDLE, OLD_ROOT], [OLD_ROOT, ROOT, UNUSED_ROOT], [300, 900]),
        ([LEAF, RENEWED_MIDDLE], [OLD_ROOT], [300, 1]),
    ],
)
def test_the_metric_has_the_first_date_that_each_file_depends_on(tmp_path, own, trusted, days):
    files = write(tmp_path / "own.crt", *own), write(tmp_path / "ca.crt", *trusted)
    checks = EarlyWarnings(ServerConfig(cert_file=files[0], trusted_ca_file=files[1]))
    checks.read_certificates()
    (samples,) = (metric.samples for metric in checks.metrics() if "certificate" in metric.name)
    assert [round((sample.value - NOW.timestamp()) / 86400) for sample in samples] == days


def test_a_member_warns_of_its_intermediate_ca_when_it_loads_the_file(tmp_path):
    warnings = Warnings()
    check_reloaded(ServerConfig(cert_file=write(tmp_path / "own.crt", LEAF, MIDDLE)), "", warnings)
    (warning,) = map(str, warnings)
    assert [text for text in ("expires soon", MIDDLE_ENDS, "intermediate CA") if text not in warning] == []


@pytest.mark.real_time
@pytest.mark.parametrize("only_looks", [False, True])
def test_doctor_reports_the_intermediate_ca_that_a_member_presents(tmp_path, only_looks):
    tls = Tls(write(tmp_path / "own.crt", LEAF, MIDDLE), str(tmp_path / "own.key"))
    with running_server(tmp_path, program=MINIRAFT, tls=tls) as address:
        url = f"https://{address.rpartition('/')[2]}"
        presented = certificate_at(url, PATIENCE_SECONDS, None, None, only_looks=only_looks)
    facts = cluster(certificates=[Seen("server", url, presented, "n1")])
    facts.now_unix_seconds = NOW.timestamp()
    (finding,) = expiry(facts)
    (evidence,) = finding.evidence
    assert evidence.startswith(f"the CA CN=middle in {url} expires in")
    assert "each certificate file" in finding.advice


def test_show_says_when_the_chain_ends_first(tmp_path):
    write(tmp_path / "own.crt", LEAF, MIDDLE)
    assert explain(tmp_path / "own.crt").count(f"ONLY UNTIL {MIDDLE_ENDS}") == 1


def test_a_renewal_warns_of_an_old_intermediate_ca_that_it_keeps(tmp_path):
    write(tmp_path / "ca.crt", RENEWED_MIDDLE, ROOT)
    write(tmp_path / "client.crt", LEAF, MIDDLE)
    assert f"client.crt has an intermediate CA that is valid only until {MIDDLE_ENDS}" in failed_renewal(
        tmp_path
    )


def test_a_renewal_warns_of_the_issuer_of_its_ca(tmp_path):
    write(tmp_path / "ca.crt", RENEWED_MIDDLE, OLD_ROOT)
    write(tmp_path / "client.crt", LEAF)
    assert f"ca.crt expires on {NOW + timedelta(days=1):%Y-%m-%d}" in failed_renewal(tmp_path)
