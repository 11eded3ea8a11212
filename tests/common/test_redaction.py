"""No message quotes a password that was given in a variable, a flag or a URL."""

import json
import logging
import subprocess
import sys

import pytest

from miniraft.client import Client
from miniraft.common.redaction import without_logins, without_secrets, without_url_passwords
from miniraft.common.urls import check_peer_urls, parse_initial_cluster
from miniraft.server.config.checks import ConfigError
from miniraft.server.config.load import load
from miniraft.server.config.settings import FLAGS
from miniraft.server.reporting.log import ConsoleLines, JsonLines, LogEvent
from miniraft.testing import Etcd
from tests.support.etcdctl import run_ours
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS

PASSWORD = "hunter2"
URL = f"http://ann:{PASSWORD}@127.0.0.1:2380"


@pytest.mark.parametrize("password", ["plain", "12345", "with@sign", "with/slash", "with:colon,comma"])
def test_only_the_password_of_a_url_is_removed(password):
    text = 'invalid value "a=http://a:1,b=https://ann:{0}@b:2,c=http://:{0}@[::1]:3": write to ann@b'
    assert without_url_passwords(text.format(password)) == text.format("<redacted>")


@pytest.mark.parametrize(
    "text", ["http://ann@a:1", "http://a:1/@ann", "http://[::1]:1/@ann", "unix:///a:b@c", "http://a:1 ann@a"]
)
def test_a_url_without_a_password_is_unchanged(text):
    assert without_url_passwords(text) == text


@pytest.mark.parametrize(
    "text",
    [
        "http://ann@example.test:{0}@h:1",
        "root:{0}@host:2379",
        "--endpoints=a:1,ann@example.test:{0}@[::1]:2,root:{0}@b:3",
        "endpoint 'root:{0}@host:2379': wrong",
    ],
)
@pytest.mark.parametrize("password", ["plain", "12345", "with@sign", "with/slash:colon"])
def test_a_password_is_also_found_after_an_e_mail_address_and_without_a_scheme(text, password):
    assert without_url_passwords(text.format(password)) == text.format("<redacted>")


@pytest.mark.parametrize(
    "text",
    [
        "email:ann@example.test",
        "a:2380,etcd@b:2380",
        "a=http://a,etcd@b=http://b:2380,etcd@c=http://c:2380",
        "image:tag@sha256:0123456789abcdef",
        '{"user":"ann@a:1"}',
    ],
)
def test_what_only_resembles_a_login_is_unchanged(text):
    assert without_url_passwords(text) == text


def test_a_members_name_with_an_at_sign_does_not_turn_the_port_before_it_into_a_password():
    members = "etcd@a=http://a:2380,etcd@b=http://b:2380"
    assert without_url_passwords(members) == members


@pytest.mark.parametrize("separator", ["=", " "])
def test_the_discovery_user_keeps_only_its_name(separator):
    line = f"--discovery-user{separator}ann:{{0}} --discovery-endpoints{separator}http://ann:{{0}}@a:1"
    assert without_secrets(line.format("a=b").split()) == line.format("<redacted>").split()


def said_by_load(words, environment):
    try:
        return repr(load(words, environment).warnings)
    except ConfigError as error:
        return f"{error} {error.message} {error.fix}"


@pytest.mark.parametrize("name", [name for name in FLAGS if name.endswith("-urls")])
def test_a_refused_url_is_quoted_without_its_password(name):
    variable = "ETCD_" + name.upper().replace("-", "_")
    for said in (said_by_load([f"--{name}={URL}"], {}), said_by_load([], {variable: URL})):
        assert "ann:<redacted>@" in said
        assert PASSWORD not in said


@pytest.mark.parametrize(
    ("word", "named"),
    [
        (f"--initial-cluster=default={URL}", "--initial-cluster"),
        (f"--discovery=http://127.0.0.1/{PASSWORD}", "--discovery"),
        (f"---discovery-password={PASSWORD}", "bad flag syntax"),
    ],
)
def test_a_refused_flag_is_named_without_its_secret(tmp_path, word, named):
    said = said_by_load([f"--data-dir={tmp_path}", word], {})
    assert named in said
    assert PASSWORD not in said


@pytest.mark.real_time
def test_a_member_logs_its_command_line_and_unknown_variables_without_secrets(tmp_path):
    (tmp_path / "member").mkdir()
    (tmp_path / "member/format").touch()  # the member refuses this, and so exits by itself
    client, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    flags = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
    flags += [f"--listen-peer-urls={peer}", f"--data-dir={tmp_path}", "--discovery-password", PASSWORD]
    log = subprocess.run(
        [sys.executable, "-m", "miniraft", *flags],
        env={"ETCD_ROOT_PASSWORD": PASSWORD, "ETCD_LOGIN": PASSWORD},
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
    ).stderr
    assert all(name in log for name in ("--discovery-password", "ETCD_ROOT_PASSWORD", "ETCD_LOGIN"))
    assert PASSWORD not in log


def test_no_line_of_the_log_has_the_password_of_a_url():
    event = LogEvent("warn", f"cannot reach {URL}", {"endpoints": [URL, URL], "user": "ann@a"})
    record = logging.makeLogRecord({"msg": event})
    assert ConsoleLines().format(record).count("ann:<redacted>@") == 3
    assert JsonLines().format(record).count("ann:<redacted>@") == 3
    assert json.loads(JsonLines().format(record))["user"] == "ann@a"


@pytest.mark.real_time
@pytest.mark.parametrize("command", ["get a", "endpoint health", f"member add a --peer-urls={URL}"])
@pytest.mark.parametrize("scheme", ["http://", ""])
def test_the_errors_of_a_command_lack_the_password_of_a_url(command, scheme):
    endpoint = f"{scheme}ann:{PASSWORD}@127.0.0.1:{free_port()}"
    ours = run_ours(*command.split(), "--debug", "--command-timeout=50ms", f"--endpoints={endpoint}")
    assert "ann:<redacted>@" in ours.error_text
    assert PASSWORD not in ours.error_text


def test_a_client_refuses_an_endpoint_without_quoting_its_password():
    with pytest.raises(ValueError, match="ann:<redacted>@"):
        Client(f"{URL}0000")


@pytest.mark.parametrize(
    "addresses",
    [
        "root:{0}@host",
        "root:{0}@a:1,b:1,root:{0}@c:1",
        "a:1, root:{0}@[::1],https://ann@b:{0}@c",
        "a=root:{0}@a,b@c=http://:{0}@b:1",
    ],
)
@pytest.mark.parametrize(
    "password", ["plain", "12345", "with@sign", "with/slash:colon", "with=sign and space"]
)
def test_in_a_list_of_addresses_a_login_needs_no_scheme_and_no_port(addresses, password):
    assert without_logins(addresses.format(password)) == addresses.format("<redacted>")


@pytest.mark.parametrize(
    "addresses", ["a:1,etcd@b:2", "etcd@a=http://a:1,etcd@b=unix://b:2@c", "unix:a@b", "http://[::1]:1/@ann"]
)
def test_a_list_of_addresses_without_a_login_is_unchanged(addresses):
    assert without_logins(addresses) == addresses


@pytest.mark.parametrize("name", ["listen-client-urls", "initial-cluster", "cors", "discovery-endpoints"])
def test_no_source_of_a_flag_passes_on_a_password_without_scheme_and_port(tmp_path, name):
    value = f"ann:{PASSWORD}@127.0.0.1"
    file = tmp_path / "config.yml"
    file.write_text(f"{name}: {value}")
    variable = "ETCD_" + name.upper().replace("-", "_")
    assert PASSWORD not in " ".join(without_secrets([f"--{name}={value}", f"--{name}", value]))
    for words, environment in (
        ([f"--{name}={value}"], {}),
        ([], {variable: value}),
        ([f"--config-file={file}"], {}),
    ):
        assert PASSWORD not in said_by_load(words, environment)


@pytest.mark.real_time
@pytest.mark.parametrize(
    "command", ["get a", "endpoint health", "endpoint status -w json", "make-mirror {0}"]
)
def test_no_command_prints_the_password_of_an_endpoint(command):
    with Etcd() as etcd:
        endpoints = [f"ann:{PASSWORD}@127.0.0.1", etcd.url.replace("//", f"//ann:{PASSWORD}@")]
        for endpoint in endpoints:
            ours = run_ours(*command.format(endpoints[0]).split(), "--debug", f"--endpoints={endpoint}")
            assert "ann:<redacted>@" in ours.error_text
            assert PASSWORD not in ours.error_text + ours.out.decode()
    with pytest.raises(ValueError, match="ann:<redacted>@127"):
        Client(endpoints[0])


@pytest.mark.real_time
@pytest.mark.parametrize("password", ["Zq1,Zq2", "1234567,Zq", "Zq1@Zq2,Zq3", "Zq1,Zq2:Zq3,,Zq4=Zq5", ",Zq"])
def test_a_list_whose_password_has_a_comma_is_refused_without_any_part_of_it(password, monkeypatch):
    first, second, third = (f"127.0.0.1:{free_port()}" for _ in range(3))
    urls = f"http://{first},http://ann:{password}@{second},http://{third}"
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", urls)
    said = [
        said_by_load([], {"ETCD_ADVERTISE_CLIENT_URLS": urls}),
        run_ours("get", "a", "--command-timeout=50ms", f"--endpoints={urls}").error_text,
    ]
    for refusing in (
        lambda: Client(urls),
        lambda: Client(urls.split(",")),
        Client.from_env,
        lambda: check_peer_urls(urls.split(",")),
        lambda: parse_initial_cluster(urls.replace("http", "n=http")),
    ):
        with pytest.raises(ValueError, match="redacted") as refusal:
            refusing()
        said.append(str(refusal.value))
    for text in said:
        assert "<redacted>" in text
        assert "Zq" not in text
        assert "1234567" not in text
