"""--config-file: etcd's keys, and its rule that flags and environment variables are then ignored."""

import pytest

from miniraft.server.config.checks import MAX_FILE_BYTES, ConfigError, Warnings
from miniraft.server.config.load import load, read_config_file
from miniraft.server.config.settings import FLAGS, ServerConfig


@pytest.fixture
def write(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def write(text):
        path = tmp_path / "etcd.yaml"
        path.write_text(text)
        return f"--config-file={path}"

    return write


def refused(*words):
    with pytest.raises(ConfigError) as caught:
        load(words, {})
    assert caught.value.fix
    return caught.value.message


def test_flags_and_variables_are_ignored_with_a_file(write):
    word = write("name: n1\ndata-dir: data\nheartbeat-interval: 50\npre-vote: false\n")
    found = load([word, "--name=other", "--snapshot-count=7"], {"ETCD_NAME": "third"}).config
    assert (found.name, found.heartbeat_interval_ms, found.pre_vote) == ("n1", 50, False)
    assert found.snapshot_count == 10000
    path = word.partition("=")[2]
    assert load([], {"ETCD_CONFIG_FILE": path}).config.name == "n1"


def test_lists_durations_and_groups(write):
    found = load(
        [
            write(
                """
listen-client-urls: http://127.0.0.1:2379,http://127.0.0.1:12379
advertise-client-urls: http://127.0.0.1:2379
grpc-keepalive-interval: 5000000000
warning-apply-duration: 250ms
log-outputs: [stderr]
auto-compaction-retention: 5
feature-gates: InitialCorruptCheck=false
experimental-snapshot-catchup-entries: 9
host-whitelist: a,b
socket-options:
  reuse-port: true
peer-transport-security:
  skip-client-san-verification: true
client-transport-security:
  client-cert-auth: false
discovery-config:
  client:
    dial-timeout: 2000000000
"""
            )
        ],
        {},
    ).config
    assert found.listen_client_urls == ("http://127.0.0.1:12379", "http://127.0.0.1:2379")
    assert found.grpc_keepalive_interval_seconds == 5.0
    assert found.warning_apply_duration_seconds == 0.25
    assert found.log_outputs == ("stderr",)
    assert found.auto_compaction_retention == "5"
    assert not found.feature("InitialCorruptCheck")
    assert found.snapshot_catchup_entries == 9
    assert found.host_whitelist == ("a", "b")
    assert found.socket_reuse_port is True
    assert found.peer_skip_client_san_verification is True


def test_the_file_may_be_json(write):
    assert load([write('{"name": "n2", "max-wals": 3}')], {}).config.max_wals == 3


def test_an_empty_file_is_all_defaults(write):
    loaded = load([write("")], {})
    assert loaded.config == ServerConfig()
    assert "is empty" in loaded.warnings[0].message


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("snapshot-count: '100'", "snapshot-count: must be an integer, not text"),
        ("snapshot-count: -1", "snapshot-count: value out of range"),
        ("snapshot-count: true", "snapshot-count: must be an integer, not true or false"),
        ("pre-vote: 'true'", "pre-vote: must be true or false, not text"),
        ("\n\nname: [a]", "line 3: name: must be text, not a list"),
        ('data-dir: "a\\0"', "must not contain a NUL character"),
        ("max-wals: 1.5", "must be an integer, not a fraction"),
        ("max-wals: 1e999", "must be an integer"),
        ("max-wals: 1e30", "value out of range"),
        ("corrupt-check-time: 1e30", "value out of range"),
        ("cipher-suites: &a [*a]", "must be text, not a list"),
        ("&a {<<: *a}", "nested too deeply"),
        pytest.param("a: " + "[" * 100_000, "nest", id="deep"),
        ("<<: 1", "<< needs a group of keys"),
        ("? [a]\n: 1", "a key must be text"),
        ("name: \x01", "yaml: line 1: "),
        ("proxy: on", "there is no proxy mode"),
        ("grpc-keepalive-interval: 5", None),
        ("grpc-keepalive-interval: 5x", "grpc-keepalive-interval: parse error"),
        ("grpc-keepalive-interval: 1.5", "must be nanoseconds or a duration"),
        ("listen-client-urls: 7", "URL scheme must be"),
        ("client-transport-security: yes", "client-transport-security is a group of keys"),
        ("{bad", "error converting YAML to JSON: yaml: line "),
        ("just words", "holds no settings"),
        ("- a", "holds no settings"),
    ],
)
def test_invalid_values_and_keys(write, text, message):
    word = write(text)
    if message is None:
        assert load([word], {}).config
    else:
        assert message in refused(word)


def test_an_unknown_key_is_ignored_with_a_warning(write):
    (warning,) = load([write("snapshot-coun: 5\nname: x")], {}).warnings
    assert warning.fields["key"] == "snapshot-coun"
    assert warning.fields["hint"] == "did you mean snapshot-count?"


def test_a_missing_or_too_large_file_is_refused(write, tmp_path):
    assert refused("--config-file=/nonexistent") == "open /nonexistent: no such file or directory"
    assert refused(f"--config-file={tmp_path}").startswith(f"open {tmp_path}: is a directory")
    assert "larger than" in refused(write("#" * (MAX_FILE_BYTES + 1)))


def test_no_two_flags_share_a_key():
    paths = [flag.yaml_path for flag in FLAGS.values() if flag.yaml_path]
    assert len(paths) == len(set(paths))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("max-wals: 7\t# a week", {"max_wals": 7}),
        ('{\n\t"max-wals":\t7\n}', {"max_wals": 7}),
        ("\ufeff---\r\nmax-wals: 7\r\n---\r\n", {"max_wals": 7}),
        ("max-wals: 7\n---\n{not read", {"max_wals": 7}),
        ("Max-WALs: 7", {"max_wals": 7}),
        ("max-wals: 0o17\nmax-snapshots: 05\nmax-txn-ops: 1_000", {"max_wals": 15, "max_txn_ops": 1000}),
        ("max-wals: !!int '7'", {"max_wals": 7}),
        (
            "quota-backend-bytes: 4.294967296e+09\nmax-wals: 1e3",
            {"quota_backend_bytes": 2**32, "max_wals": 1000},
        ),
        ("corrupt-check-time: 6e10", {"corrupt_check_time_seconds": 60.0}),
        ("pre-vote: n\nforce-new-cluster: Y", {"pre_vote": False, "force_new_cluster": True}),
        ("initial-cluster-token: 2026-03-04", {"initial_cluster_token": "2026-03-04"}),
        ("initial-cluster-token: 1:30\nname: 010", {"initial_cluster_token": "1:30", "name": "010"}),
        ("name: &a x\ndata-dir: &a y\nwal-dir: *a", {"name": "x", "data_dir": "y", "wal_dir": "y"}),
        ("<<: [{max-wals: 7, name: a}, {max-wals: 8}]\nname: b", {"max_wals": 7, "name": "b"}),
        ("experimental-snapshot-catch-up-entries: 9", {"snapshot_catchup_entries": 9}),
        ("listen-client-urls: ''\ncors: ''\nhost-whitelist: ''\nlog-outputs: []", {}),
        ("initial-cluster-state: ''\nauto-compaction-retention: ''\nself-signed-cert-validity: 0", {}),
        ("proxy: off\nproxy-read-timeout: 0\ndiscovery:\nenable-v2: false\ndebug: false", {}),
    ],
)
def test_yaml_is_read_as_by_etcd(write, text, expected):
    assert load([write(text)], {})[:2] == (ServerConfig(**expected), [])


def test_utf16_is_read_and_other_encodings_are_named(tmp_path):
    file = tmp_path / "etcd.yaml"
    file.write_text("max-wals: 7\nname: Zürich", "utf-16")
    assert load([f"--config-file={file}"], {}).config.name == "Zürich"
    file.write_text("max-wals: 7\nname: Zürich", "cp1252")
    with pytest.raises(ConfigError, match="line 2") as caught:
        load([f"--config-file={file}"], {})
    assert "UTF-8" in caught.value.fix


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("max-wals: 1\nmax-wals: 7", "repeated key"),
        ("max-wals: 7\n---\nmax-wals: 1", "only the first YAML document"),
        ("max-wals: 7\nlisten-client-urls: http://127.0.0.1:1", "advertise-client-urls is not set"),
        ("max-wals: 7\npeer-transport-security: {peer-client-cert-auth: false}", "protects nothing"),
        ("max-wals: 7\nclient-cert-auth: false", "client-transport-security.client-cert-auth?"),
        ("max-wals: 7\nraft-read-timeout: 1s", "only on the command line"),
    ],
)
def test_what_etcd_ignores_silently_causes_a_warning(write, text, words):
    loaded = load([write(text)], {})
    assert loaded.config.max_wals == 7
    (warning,) = loaded.warnings
    assert words in str(warning)


def test_allowed_common_names_of_clients(write):
    path = write("client-transport-security: {allowed-cn: ['Doe, Jo', api]}").partition("=")[2]
    assert read_config_file(path, Warnings()).values == {"client-cert-allowed-cn": ("Doe, Jo", "api")}


@pytest.mark.parametrize(
    ("text", "fix"),
    [
        ("socket-options:\n\treuse-port: true", "in line 2, indent with spaces"),
        ("name:\xa0a\nmax-wals: 1", "in line 1, replace the no-break space"),
        ('// a member\n{\n"name": "a"}', "in line 1, start the comment with #"),
        ("```yaml\nname: a\n```", "in line 1, remove the ```"),
        ("max-wals: '1'", "without quotes"),
    ],
)
def test_the_remedy_names_common_mistakes(write, text, fix):
    with pytest.raises(ConfigError) as caught:
        load([write(text)], {})
    assert fix in caught.value.fix


HTTPS = "listen-client-urls: https://127.0.0.1:2379\n"


def test_an_error_that_asks_for_flags_says_where_they_belong_in_the_file(write):
    word = write(f"{HTTPS}cert-file: a.crt\nkey-fiel: a.key\n")
    with pytest.raises(ConfigError) as caught:
        load([word], {})
    fix = caught.value.fix
    assert f"so change settings in {word.partition('=')[2]}" in fix
    assert "--cert-file is cert-file, indented under client-transport-security" in fix
    assert fix.endswith("unknown or misplaced: cert-file (line 2), key-fiel (line 3)")


def test_an_error_without_a_file_mentions_none():
    with pytest.raises(ConfigError) as caught:
        load(["--heartbeat-interval=0"], {})
    assert "--config-file" not in caught.value.fix


def test_flags_beside_a_file_cause_a_warning(write):
    word = write("name: n1\n")
    assert not load([word], {}).warnings
    (warning,) = load([word, "--force-new-cluster"], {}).warnings
    assert warning.fields["flags"] == ["--force-new-cluster"]
    assert word.partition("=")[2] in warning.fields["fix"]
