"""`miniraft playground`: its flags and its errors."""

import tomllib
from http.server import ThreadingHTTPServer
from pathlib import Path

import pytest

from miniraft.learn.playground import build, command

URL = "http://127.0.0.1:1/pyodide/"  # only written down


def test_the_extra_is_the_pyodide_that_the_builder_expects():
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
    pinned = f"{build.RUNTIME_PACKAGE}=={build.RUNTIME_VERSION}"
    assert project["optional-dependencies"]["playground"] == [pinned]
    assert pinned in project["optional-dependencies"]["dev"]


def test_nothing_is_built_when_the_port_is_taken(tmp_path, capsys):
    """The process that uses the port may be serving the directory."""
    with ThreadingHTTPServer(("127.0.0.1", 0), command.Files) as other:
        assert command.main(["--output", str(tmp_path), "--port", "0", str(other.server_port)]) == 1
    output = capsys.readouterr().err
    assert f"port {other.server_port} cannot be used" in output
    assert "miniraft playground --port 0" in output
    assert list(tmp_path.iterdir()) == []


def test_a_wrong_port_and_an_interrupted_build_end_without_a_traceback(monkeypatch, capsys):
    assert command.main(["--port", "70000"]) == 2
    assert "70000 is not in the range 0<=x<=65535" in capsys.readouterr().err

    def interrupted(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(command, "build", interrupted)
    assert command.main(["--port", "0"]) == 0


@pytest.mark.medium
def test_the_users_files_are_neither_replaced_nor_deleted(tmp_path, capsys):
    (tmp_path / "index.html").write_text("mine")
    assert command.main(["--output", str(tmp_path), "--pyodide", URL]) == 1
    assert "holds other files: name a new or empty directory" in capsys.readouterr().err
    assert command.main(["--output", str(tmp_path / "index.html"), "--pyodide", URL]) == 1
    assert (tmp_path / "index.html").read_text() == "mine"

    site = tmp_path / "site"
    assert command.main(["--output", str(site), "--pyodide", URL]) == 0
    (site / "CNAME").write_text("mine")
    assert command.main(["--output", str(site), "--pyodide", URL]) == 0
    assert (site / "CNAME").read_text() == "mine"


def test_a_directory_without_pyodide_is_refused_before_anything_is_written(tmp_path, capsys):
    assert command.main(["--output", str(tmp_path / "site"), "--pyodide", str(tmp_path)]) == 1
    assert f"{tmp_path} has no pyodide.mjs" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []
