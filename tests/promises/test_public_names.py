"""Programs keep working: all that public.txt lists is still offered. Lines are never removed from it."""

import inspect
import re
import subprocess
import sys
from pathlib import Path

import pytest

from miniraft.server.config.load import load
from tests.promises.surface import RECORDED

ROOT = Path(__file__).parents[2]


def broken(recorded, today):
    """Returns the recorded lines that today's do not fulfil."""
    offered = {name: parameters for name, _, parameters in (line.partition("(") for line in today)}
    # A class that was only returned, such as <Lock>, may have become importable.
    offered |= {
        re.sub(r"miniraft\.client\.(\w+)\.", r"<\1>.", name): found for name, found in offered.items()
    }

    def is_kept(line):
        name, _, parameters = line.partition("(")
        if name not in offered or not parameters:
            return name in offered
        return bool(offered[name]) and accepts_calls(signature(offered[name]), signature(parameters))

    return [line for line in recorded if not is_kept(line)]


def signature(parameters):
    return inspect.signature(eval(f"lambda {parameters.removesuffix(')')}: None"))


def accepts_calls(new, old):
    """Whether every call that fits the old signature fits the new one, with the same meaning."""
    parameters = old.parameters.values()
    by_position = [
        parameter.name for parameter in parameters if parameter.kind is parameter.POSITIONAL_OR_KEYWORD
    ]
    by_name = {
        parameter.name: parameter.name for parameter in parameters if parameter.kind is parameter.KEYWORD_ONLY
    }
    named = by_name | {name: name for name in by_position}
    required = {name: name for name in named if old.parameters[name].default is inspect.Parameter.empty}
    kinds = {parameter.kind for parameter in parameters}
    more = ["more"] * (inspect.Parameter.VAR_POSITIONAL in kinds)
    others = {"other": "other"} if inspect.Parameter.VAR_KEYWORD in kinds else {}
    try:
        new.bind(**required)
        new.bind(**named, **others)
        bound = new.bind(*by_position, *more, **by_name).arguments
    except TypeError:
        return False
    return all(bound.get(name) == name for name in by_position)


def test_all_that_was_released_is_still_offered():
    command = [sys.executable, "-m", "tests.promises.surface"]
    today = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout
    assert broken(RECORDED.read_text().splitlines(), today.splitlines()) == []


@pytest.mark.parametrize(
    ("now", "is_kept"),
    [
        ("f(a, b=..., *, c=...)", True),
        ("f(a=..., b=..., d=..., *more, c=..., e=...)", True),
        ("f(a, b=..., c=...)", True),
        ("g(a, b=..., *, c=...)", False),
        ("f", False),
        ("f(a, b=...)", False),
        ("f(x, b=..., *, c=...)", False),
        ("f(a, b, *, c=...)", False),
        ("f(a, *, b=..., c=...)", False),
        ("f(a, d=..., b=..., *, c=...)", False),
        ("f(a, b=..., *, c=..., e)", False),
    ],
)
def test_which_changes_of_a_function_break_its_callers(now, is_kept):
    assert (broken(["f(a, b=..., *, c=...)"], [now]) == []) == is_kept


def test_the_earlier_name_of_the_test_servers_error_catches_it(tmp_path):
    from miniraft.testing import Etcd, EtcdError

    with pytest.raises(EtcdError, match="no-such-flag"):
        Etcd("--no-such-flag", folder=tmp_path).start()


def test_client_server_is_accepted_as_flag_variable_and_key(tmp_path):
    (tmp_path / "config.yaml").write_text("client-server: hypercorn\n")
    for arguments, variables in (
        (["--client-server=hypercorn"], {}),
        ([], {"ETCD_CLIENT_SERVER": "hypercorn"}),
        ([f"--config-file={tmp_path / 'config.yaml'}"], {}),
    ):
        warnings = [
            (warning.message, warning.fields.get("flag")) for warning in load(arguments, variables).warnings
        ]
        assert ("flag is accepted without effect", "--client-server") in warnings


@pytest.mark.parametrize(
    ("module", "word"),
    [("certs", "--member"), ("miniraft.etcdutl", "hashkv"), ("miniraft.migrate.etcdutl", "hashkv")],
)
def test_programs_run_under_their_earlier_module_names(module, word):
    command = [sys.executable, "-m", module, "--help"]
    assert word in subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
