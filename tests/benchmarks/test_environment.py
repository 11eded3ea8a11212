"""Missing programs are reported in one line, and an earlier commit runs its own code."""

import subprocess

import pytest

from benchmarks import environment
from benchmarks.clusters import spawn
from benchmarks.environment import find_etcd, missing, unpack
from tests.support.requirements import require_program

pytestmark = pytest.mark.executes_tmp_path


@pytest.fixture
def programs(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("MINIRAFT_REAL_ETCD", raising=False)

    def install(*names, directory=tmp_path):
        directory.mkdir(exist_ok=True)
        for name in names:
            (directory / name).touch(mode=0o755)

    return install


def test_all_missing_programs_are_reported_together(programs):
    line = missing(find_etcd())
    assert "apt-get install nghttp2-client wrk; put etcd on the PATH" in line
    assert "\n" not in line
    programs("wrk")
    assert "apt-get install nghttp2-client;" in missing(find_etcd())


def test_only_required_programs_are_reported(programs):
    assert missing(None, alone=True, tools=False) == ""
    programs("wrk", "h2load")
    assert missing(None, alone=True) == ""
    programs("etcd")
    assert missing(find_etcd()) == ""


def test_the_etcd_directory_takes_precedence_over_the_path(programs, tmp_path, monkeypatch):
    programs("etcd")
    programs("etcd", directory=tmp_path / "real")
    monkeypatch.setenv("MINIRAFT_REAL_ETCD", str(tmp_path / "real"))
    assert find_etcd() == tmp_path / "real" / "etcd"


@pytest.mark.programs
def test_an_earlier_commit_runs_its_own_code(tmp_path, monkeypatch):
    require_program("git")
    package = tmp_path / "repository" / "miniraft"
    package.mkdir(parents=True)
    (package / "__init__.py").write_text("import etcdctl_py")
    (package.parent / "etcdctl_py").mkdir()
    (package.parent / "etcdctl_py" / "__init__.py").write_text("print('client')")
    (package / "__main__.py").write_text("print('earlier')")
    git = ["git", "-C", package.parent, "-c", "user.name=a", "-c", "user.email=a@example.org"]
    for arguments in (["init"], ["add", "."], ["commit", "--no-gpg-sign", "-m", "first"]):
        subprocess.run([*git, *arguments], check=True, capture_output=True)
    (package / "__main__.py").write_text("print('changed')")
    monkeypatch.setattr(environment, "REPOSITORY", package.parent)

    with pytest.raises(ValueError, match="no commit 'HEAD~1'"):
        unpack("HEAD~1", tmp_path / "copy")
    name, command = unpack("HEAD", tmp_path / "copy")
    assert subprocess.check_output([*git, "rev-parse", "HEAD"], text=True).startswith(name)
    assert spawn(command, stdout=subprocess.PIPE).communicate()[0] == "client\nearlier\n"
