"""Ends pytest's output with what somebody needs to report a failure: the tests, a command and the logs.

The logs are copied, because the next run of pytest deletes the temporary directories of this one.
"""

import os
import re
import shlex
import shutil
import sys
import time
import zlib
from contextlib import suppress
from pathlib import Path

import pytest

_MAX_NAMED = 20
_MAX_NAME_CHARACTERS = 120
_MAX_LOG_BYTES = 1 << 20  # from the end of each log
_LOG_NAME = re.compile(r".*\.log|log-.*|output")


class Plugin:
    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._directory = config.rootpath / "build" / "failures"
        self._failed: dict[str, None] = {}  # in the order of their failures
        self._saved: set[str] = set()
        self._file, self._file_began = None, 0.0

    def pytest_runtest_logstart(self, location: tuple) -> None:
        if location[0] != self._file:
            self._file, self._file_began = location[0], time.time()

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item):
        """Runs in the test's own worker, before its fixtures have removed anything."""
        report = yield
        if report.failed and item.nodeid not in self._saved:
            self._saved.add(item.nodeid)
            with suppress(OSError):  # a full disk must not hide the failure itself
                self._save(report)
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._failed[report.nodeid] = None

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._failed[report.nodeid] = None

    def pytest_unconfigure(self) -> None:
        """This comes after pytest's own last line."""
        if self._failed and not hasattr(self._config, "workerinput"):
            print("\n".join(self._summary()))

    def _directory_of(self, test: str) -> Path:
        name = re.sub(r"[^A-Za-z0-9_]+", "-", test.rpartition("::")[2])[:_MAX_NAME_CHARACTERS].strip("-")
        return self._directory / f"{name}-{zlib.crc32(test.encode()):08x}"

    def _save(self, report: pytest.TestReport) -> None:
        directory = self._directory_of(report.nodeid)
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        # Members that run in the test's own process log to the captured output.
        sections = [f"--- {title}\n{text}" for title, text in report.sections]
        text = "\n\n".join([report.nodeid, report.longreprtext, *sections])
        (directory / "report.txt").write_text(text, errors="backslashreplace")
        # A cluster may be shared by all tests of a file, and then its logs are not in the test's `tmp_path`.
        temporary = self._config._tmp_path_factory.getbasetemp()
        for parent, _, names in os.walk(temporary):
            for log in (Path(parent, name) for name in names if _LOG_NAME.fullmatch(name)):
                with suppress(OSError):
                    if log.is_file() and log.stat().st_mtime >= int(self._file_began):
                        _copy_end(log, directory / log.relative_to(temporary))

    def _summary(self) -> list[str]:
        named = list(self._failed)[:_MAX_NAMED]
        lines = [
            "",
            "These tests have failed. Below each is the directory with its report and its members' logs.",
        ]
        for test in named:
            directory = self._directory_of(test)
            lines += [f"  {test}", *([f"    {_shown(directory)}"] if directory.exists() else [])]
        if len(self._failed) > len(named):
            lines.append(f"  and {len(self._failed) - len(named)} more, also in {_shown(self._directory)}")
            selection = ["--last-failed", *sorted({test.partition("::")[0] for test in self._failed})]
        else:
            selection = named
        command = [_shown(Path(sys.executable).with_name("pytest")), *selection]
        return [*lines, "To run only these again:", f"  {shlex.join(command)}"]


def _copy_end(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    with source.open("rb") as file:
        file.seek(max(0, source.stat().st_size - _MAX_LOG_BYTES))
        target.write_bytes(file.read(_MAX_LOG_BYTES))


def _shown(path: Path) -> str:
    return str(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path)
