"""The import paths of earlier releases keep working, through the table in `miniraft/moved.py`."""

import importlib
import importlib.util
import subprocess
import sys
from pathlib import Path

import pytest

from miniraft.moved import MOVED, full_path
from tests.test_architecture import all_sources, read

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize("path", MOVED)
def test_an_earlier_path_offers_what_its_row_names(path):
    module = importlib.import_module(full_path(path.removesuffix(".*")))
    for row in MOVED[path]:
        earlier, _, place = row.rpartition("=")
        home, _, name = place.partition(":")
        today = importlib.import_module(full_path(home))
        defined = [
            attribute
            for attribute, it in vars(today).items()
            if getattr(it, "__module__", "") == today.__name__
        ]
        for old, new in [(earlier, name)] if earlier else zip(defined, defined, strict=True):
            assert getattr(module, old) is getattr(today, new)


def test_earlier_paths_work_in_each_form_of_import():
    program = """
from miniraft.view.model import Model
from miniraft.view import partitions
from miniraft.server.storage import disk
from miniraft.cluster.view import *
from miniraft.lab.drills.kubelet import main
from etcdctl_py.doctor.checks import members
import miniraft.cluster.web.server
print(Model.__name__, disk.sync_directory.__name__, Event.__name__, miniraft.cluster.web.server.MAX_PAGES > 0)
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True)
    assert (done.stdout, done.stderr) == ("Model sync_directory ViewEvent True\n", "")


def test_what_never_existed_is_not_found():
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("miniraft.cluster.web.nothing")
    with pytest.raises(ImportError):
        from miniraft.view.model import Nothing  # noqa: F401


@pytest.mark.slow
def test_miniraft_itself_uses_no_earlier_path():
    paths = [full_path(path.removesuffix(".*")) for path in MOVED]
    gone = {path for path in paths if not importlib.util.find_spec(path).origin}
    assert "miniraft.view.state" in gone
    used = [(file.name, module) for file in all_sources() for module, *_ in read(file).imports]
    prefixes = tuple(f"{path}." for path in gone)
    assert [use for use in used if f"{use[1]}.".startswith(prefixes)] == []
