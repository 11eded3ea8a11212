"""A command that was damaged by copying, or written for API version 2, fails with its cause."""

import shlex

import pytest

from etcdctl_py.cli import run as etcdctl
from miniraft.tools.migrate.etcdutl.commands import run as etcdutl
from tests.support.etcdctl import run_ours
from tests.support.free_ports import free_port
from tests.support.server_under_test import MINIRAFT, running_server


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    with running_server(tmp_path_factory.mktemp("member"), program=MINIRAFT) as address:
        yield {"ETCDCTL_ENDPOINTS": address}


def error_of(line, run=etcdctl):
    """Runs a line that must fail. Its default endpoint is a closed port."""
    words = shlex.split(line)
    environment = {} if "--endpoints" in line else {"ETCDCTL_ENDPOINTS": f"127.0.0.1:{free_port()}"}
    ours = run_ours(*words, environment=environment, run=run)
    assert ours.code != 0
    return ours.error_text


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        (
            "snapshot save b.db \u2013command-timeout=9s",
            "--command-timeout is written with a typographic dash",
        ),
        ("\u2014cacert ca.crt get k", "--cacert is written with a typographic dash"),
        ("get k \u2013w json", "-w is written with a typographic dash"),
        ("get k --keys\u2011only", "Word 3 after the program's name has a typographic dash"),
        ("snapshot save ' ' b.db", "Word 3 after the program's name is a space"),
        ("snapshot save b.db \\ --cacert=ca.crt", "remove the space after the backslash"),
        ("snapshot\u00a0save b.db", "invisible character or space (U+00A0)"),
        ("get k --cacert=\u201cca.crt\u201d", "The value of --cacert has typographic quotes"),
        ("get k '--cacert=<trusted-ca-file>'", "The value of --cacert is a placeholder"),
        ("member 'list\r'", "carriage return"),
        ("snapshot save b.db ^", "continues a line in another shell"),
        ("ETCDCTL_API=3 get k", "ETCDCTL_API is a variable"),
        ("get k -prefix", "--prefix needs two hyphens"),
        ("get k --cacert= ca.crt", "is there a space after the ="),
        ("set k v", "Use: etcdctl-py put"),
        ("cluster-health", "Use: etcdctl-py endpoint health --cluster"),
        ("mkdir /a", "has no directories"),
        ("--ca-file ca.crt member list", "--ca-file is from version 2 of the API. Use: --cacert"),
        ("-u root member list", "-u is from version 2 of the API. Use: --user"),
        ("get k --ttl 5", "lease grant"),
        ("get k --trusted-ca-file=ca.crt", "is a flag of the server. Use: --cacert"),
    ],
)
def test_the_error_names_the_cause(line, cause, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert cause in error_of(line)


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("snapshot restore b.db \u2014data-dir new", "--data-dir is written with a typographic dash"),
        ("snapshot save b.db", "Use: etcdctl-py snapshot save"),
        ("backup --data-dir d --backup-dir b", "etcdutl-py snapshot export"),
    ],
)
def test_etcdutl_names_the_cause(line, cause):
    assert cause in error_of(line, etcdutl)


@pytest.mark.real_time
def test_advice_repeats_no_password():
    for line in ("get k --user=\u201croot:hunter2\u201d", "get k \u2013user=root:hunter2"):
        text = error_of(line)
        assert "typographic" in text
        assert "hunter2" not in text


@pytest.mark.real_time
def test_ordinary_text_gets_no_advice():
    for line in ("put k 'a \u2013 b \u201cc\u201d d'", "put -- k \u2013prefix", "get -rev 1 k"):
        text = error_of(line)
        assert "typographic" not in text
        assert "version 2" not in text


@pytest.mark.real_time
def test_a_variable_of_version_two_points_to_the_new_one(member):
    ours = run_ours("get", "k", environment=member | {"ETCDCTL_CA_FILE": "ca.crt"})
    assert "Use ETCDCTL_CACERT." in ours.error_text


@pytest.mark.real_time
def test_a_dash_that_changes_the_meaning_is_reported_and_deletes_nothing(member):
    for key in ("a", "z"):
        run_ours("put", key, "1", environment=member)
    read = run_ours("get", "a", "\u2013prefix", environment=member)
    assert (read.code, read.out) == (0, b"a\n1\nz\n1\n")
    assert "typographic dash" in read.error_text
    assert run_ours("del", "a", "\u2013prefix", environment=member).code == 128
    assert run_ours("del", "a", "\u2013prefix", "--range", environment=member).out == b"2\n"


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("delete --prefix k", 'unknown command "delete"'),
        ("delete --prefix k", "Did you mean del?"),
        ("-w json members add b --peer-urls=http://b:2380", "Did you mean member?"),
        ("member new b --peer-urls=http://b:2380", 'unknown command "new" for "etcdctl-py member"'),
        ("rm --recursive k", "Use: etcdctl-py del"),
        ("--version", "Did you mean 'etcdctl-py version'?"),
        ("member --list", "Did you mean 'etcdctl-py member list'?"),
        ("status", "Did you mean 'etcdctl-py endpoint status'?"),
        ("health --cluster", "Did you mean 'etcdctl-py endpoint health'?"),
        ("--prefx get k", "unknown flag: --prefx"),
    ],
)
def test_the_first_wrong_word_is_reported(line, said):
    assert said in error_of(line)


@pytest.mark.real_time
def test_a_put_of_two_words_stores_nothing_and_suggests_quotes(member):
    ours = run_ours("put", "A", "hello", "world", environment=member)
    assert (ours.code, ours.out) == (128, b"")
    assert "but got 3\n  A value with spaces needs quotes" in ours.error_text
    assert run_ours("get", "A", environment=member).out == b""
    assert not run_ours("put", "A", "hello world", environment=member).error_text


@pytest.mark.real_time
@pytest.mark.parametrize("lines", ['"{}"\n"{}"\n', '\n"{}"\r\n"{}"'])
def test_of_quoted_endpoints_on_several_lines_the_first_counts(member, lines):
    """jq prints such a value if its flag -r is forgotten."""
    endpoints = lines.format(member["ETCDCTL_ENDPOINTS"], f"127.0.0.1:{free_port()}")
    assert run_ours("endpoint", "health", f"--endpoints={endpoints}", environment={}).code == 0
    assert run_ours("endpoint", "health", environment={"ETCDCTL_ENDPOINTS": endpoints}).code == 0


@pytest.mark.real_time
def test_a_quoted_endpoint_that_is_too_long_to_parse_is_refused():
    assert 'for "--endpoints" flag' in error_of(f"""get a '--endpoints="{"a" * 200_000}"'""")
