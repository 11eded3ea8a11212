"""A setting that is not read prevents the start if the data, or the access to it, depends on it."""

from pathlib import Path

import pytest

from miniraft.server.config import unread
from miniraft.server.config.checks import ConfigError
from miniraft.server.config.load import load
from miniraft.server.config.settings import FLAGS
from tests.support.certificates import CertificateAuthority

THREE = "default=http://localhost:2380,b=http://localhost:22380,c=http://localhost:32380"
OTHER_DATA = "would use default.etcd, and not"
OWN_CLUSTER = "could form a cluster of its own"
OPEN = "could admit those"


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def with_file(text, beside=""):
    """Loads a configuration file, with a flag or a variable beside it."""
    Path("etcd.yaml").write_text(text)
    flags = [beside] if beside.startswith("--") else []
    variables = dict([beside.split("=", 1)]) if beside.startswith("ETCD_") else {}
    return load(["--config-file=etcd.yaml", *flags], variables)


@pytest.mark.parametrize(
    ("text", "beside", "danger"),
    [
        ("max-wals: 7", "--data-dir=data", OTHER_DATA),
        ("max-wals: 7", "ETCD_DATA_DIR=data", OTHER_DATA),
        ("", "ETCD_DATA_DIR=data", OTHER_DATA),
        ("data-dir: other", "--data-dir=data", "would use other, and not data. Neither has data"),
        ("max-wals: 7", "--name=n1", OTHER_DATA),
        ("max-wals: 7", "--wal-dir=wal", "would use default.etcd/member/wal, and not wal"),
        ("max-wals: 7", f"--initial-cluster={THREE}", OWN_CLUSTER),
        ("max-wals: 7", "ETCD_INITIAL_CLUSTER_STATE=existing", OWN_CLUSTER),
        ("max-wals: 7", "--client-cert-auth", OPEN),
        ("client-transport-security: {client-cert-auth: false}", "ETCD_CLIENT_CERT_AUTH=true", OPEN),
        ("max-wals: 7", "--peer-crl-file=a", OPEN),
        (
            "listen-client-urls: http://0.0.0.0:2379",
            "--listen-client-urls=http://localhost:2379",
            "less safe",
        ),
        ("unsafe-no-fsync: true", "--unsafe-no-fsync=false", "less safe"),
    ],
)
def test_a_flag_or_variable_beside_a_file_is_refused(text, beside, danger):
    with pytest.raises(ConfigError) as caught:
        with_file(text, beside)
    assert caught.value.message.startswith(f"{beside.partition('=')[0]} would be ignored")
    assert danger in caught.value.message
    assert "change settings in etcd.yaml" in caught.value.fix


@pytest.mark.parametrize(
    ("text", "flag", "reason"),
    [
        ("data_dir: data", "data-dir", "misspelt or misplaced"),
        ("data-dri: data", "data-dir", "misspelt or misplaced"),
        ("socket-options: {data-dir: data}", "data-dir", "misspelt or misplaced"),
        ("client-cert-auth: true", "client-cert-auth", "misspelt or misplaced"),
        ("client-transport-security: {ca-file: a}", "trusted-ca-file", "misspelt or misplaced"),
        ("peer-transport-security: {peer-client-cert-auth: true}", "peer-client-cert-auth", "misplaced"),
        ("peer-transport-security: {cert-allowed-cn: a}", "peer-cert-allowed-cn", "misplaced"),
        ("client-transport-security: {crl-file: a}", "client-crl-file", "only on the command line"),
        ("max-wals: 7\n---\n---\ndata-dir: data", "data-dir", "not in the first YAML document"),
        (
            "client-transport-security: {client-cert-auth: true}\nclient-transport-security: {}",
            "client-cert-auth",
            "line 2 repeats client-transport-security",
        ),
    ],
)
def test_a_key_that_is_not_read_is_refused(text, flag, reason):
    with pytest.raises(ConfigError, match=r"in line \d of etcd.yaml would be ignored") as caught:
        with_file(text)
    assert reason in caught.value.message
    assert caught.value.fix.startswith(f"set --{flag} where it takes effect")


@pytest.mark.parametrize(
    ("text", "beside"),
    [
        ("data-dir: data", "--data-dir=./data/"),
        ("data-dir: data", "ETCD_DATA_DIR=/var/lib/etcd/default"),  # as in Debian's unit
        ("data-dir: data", "ETCD_NAME=host"),
        ("data-dir: old\ndata-dir: data", ""),
        ("max-wals: 7", "--log-level=debug"),
        ("max-wals: 7", "--force-new-cluster"),
        ("max-wals: 7", "ETCD_CLIENT_CERT_AUTH=false"),
        ("max-wals: 7", "ETCD_INITIAL_CLUSTER_STATE=new"),
        ("max-wals: 7", "ETCD_MAX_WALS=many"),
        ("listen-client-urls: http://127.0.0.1:2379", "ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379"),
        ("log-dir: logs", ""),
        ("peer-transport-security: {peer-client-cert-auth: false, ca-file: ''}", ""),
        ("max-wals: 7\n---\n- a list", ""),
    ],
)
def test_a_harmless_one_is_accepted(text, beside):
    assert with_file(text, beside).config == with_file(text).config


OTHER_PLACES = [  # the file, what is beside it, and the log that the ignored setting leads to
    ("max-wals: 7", "ETCD_DATA_DIR=data", "data/member/wal"),
    ("max-wals: 7", "--data-dir=data", "data/member/wal"),
    ("max-wals: 7", "--name=data", "data.etcd/member/wal"),
    ("max-wals: 7", "--wal-dir=data", "data"),
    ("data_dir: data", "", "data/member/wal"),
    ("max-wals: 7\n---\ndata-dir: data", "", "data/member/wal"),
]


def write_log(directory):
    Path(directory).mkdir(parents=True)
    Path(directory, "0.wal").touch()


@pytest.mark.parametrize(("text", "beside"), [place[:2] for place in OTHER_PLACES])
def test_a_member_starts_on_its_data_if_the_ignored_directory_has_none(text, beside):
    write_log("default.etcd/member/wal")
    Path("data/lost+found").mkdir(parents=True)
    loaded = with_file(text, beside)
    assert loaded.config.wal_directory == "default.etcd/member/wal"
    assert len(loaded.warnings) == (not beside.startswith("ETCD_"))
    for warning in loaded.warnings:
        assert "The data is in default.etcd" in warning.fields["fix"]


@pytest.mark.parametrize(("text", "beside", "log"), OTHER_PLACES)
def test_the_error_says_that_the_ignored_directory_has_data(text, beside, log):
    write_log(log)
    with pytest.raises(ConfigError, match=r"and not data(\.etcd)?, which has the data") as caught:
        with_file(text, beside)
    assert "remove" not in caught.value.fix
    write_log("default.etcd/member/wal")
    with pytest.raises(ConfigError, match="Both have data"):
        with_file(text, beside)


def test_other_messages_about_an_ignored_directory_say_where_the_data_is():
    write_log("default.etcd/member/wal")
    (warning,) = load([], {"ETCD_DATADIR": "data"}).warnings
    assert warning.fields["fix"].startswith("The data is in default.etcd, so move it")
    with pytest.raises(ConfigError, match="heartbeat-interval") as caught:
        with_file("data_dir: data\nheartbeat-interval: 9000")
    assert "The data is in default.etcd" in caught.value.fix


def test_a_member_with_data_does_not_need_the_flags_that_find_its_cluster():
    Path("default.etcd/member/wal/0.wal").mkdir(parents=True)
    (warning,) = with_file("max-wals: 7", f"--initial-cluster={THREE}").warnings
    assert warning.fields["flags"] == ["--initial-cluster"]


def test_a_misplaced_key_is_accepted_if_the_ca_requires_certificates_anyway(tmp_path):
    ca = CertificateAuthority(tmp_path / "ca")
    own = ca.issue("member")
    text = f"""
listen-peer-urls: https://localhost:2380
peer-transport-security:
  cert-file: {own.cert_file}
  key-file: {own.key_file}
  trusted-ca-file: {ca.cert_file}
  peer-client-cert-auth: true
"""
    assert with_file(text).config.peer_certificates_required


def test_a_variable_with_other_separators_is_refused_but_not_that_of_another_program():
    with pytest.raises(ConfigError, match="ETCD_DATADIR would be ignored, because it is misspelt"):
        load([], {"ETCD_DATADIR": "data"})
    assert load(["--data-dir=data"], {"ETCD_DATADIR": "data"}).config.data_dir == "data"
    assert len(load([], {"ETCD_BASE_DIR": "/opt/bitnami/etcd", "ETCD_CA_FILE": "ca.crt"}).warnings) == 2


def test_no_flag_that_is_accepted_without_effect_guards_the_data_or_a_port():
    guards = {*unread._RESTRICTIONS, *unread._WAYS_TO_JOIN, *unread._SAFE_BY_DEFAULT}
    assert guards <= {name for name, flag in FLAGS.items() if not flag.ignored}
