"""How long tests take, and the order that follows from it.

Every run of pytest notes the durations in its cache. `python -m tests.gate.durations` copies them from there
to durations.txt, which a fresh clone has too. A test that is not in that file counts as a quick one.
"""

import json
import sys
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
RECORD = Path(__file__).with_suffix(".txt")
_CACHE_KEY = "miniraft/durations"
_LISTED_FROM_SECONDS, _UNLISTED_SECONDS = 1, 0.1
_NOTICED_FROM_SECONDS = 10


def recorded(record: Path = RECORD) -> dict[str, float]:
    rows = (line.split(maxsplit=1) for line in record.read_text().splitlines())
    return {test: float(seconds) for seconds, test in rows}


def total_seconds(tests: Iterable[str]) -> float:
    known = recorded()
    return sum(known.get(test, _UNLISTED_SECONDS) for test in tests)


def order(seconds: Mapping[Path, float], workers: int) -> list[Path]:
    """Moves each file forward by as much as it needs to end in time, even if it takes twice as long.

    Longest first would start all the large clusters at once, and they would slow each other down.
    """
    total, before, places = sum(seconds.values()), 0.0, {}
    for file, own in seconds.items():
        places[file] = before * max(0, 1 - 2 * own * workers / total), -own
        before += own
    return sorted(places, key=places.__getitem__)


class Plugin:
    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._worker = getattr(config, "workerinput", None)
        self._measured: Counter[str] = Counter()

    @pytest.hookimpl(trylast=True)  # after -m and -k
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        if self._worker is None:
            return
        known, seconds = recorded(), Counter[Path]()
        for item in items:
            seconds[item.path] += known.get(item.nodeid, _UNLISTED_SECONDS)
        places = {file: place for place, file in enumerate(order(seconds, self._worker["workercount"]))}
        items.sort(key=lambda item: places[item.path])

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.passed and (report.when == "setup" or report.nodeid in self._measured):
            self._measured[report.nodeid] += report.duration
        else:  # a test that is skipped or fails says nothing about its cost
            self._measured.pop(report.nodeid, None)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        """The budget of the core can count a new slow test only once its time is recorded."""
        known = recorded()
        for test, seconds in self._measured.items():
            if seconds >= _NOTICED_FROM_SECONDS and test not in known:
                terminalreporter.line(
                    f"{test} took {seconds:.0f} s. To record that: .venv/bin/python -m tests.gate.durations"
                )

    def pytest_sessionfinish(self) -> None:
        cache = getattr(self._config, "cache", None)
        if cache and self._worker is None and self._measured:
            cache.set(_CACHE_KEY, cache.get(_CACHE_KEY, {}) | self._measured)


def update(measured: Mapping[str, float], record: Path = RECORD) -> None:
    """Tests that did not run keep their line, as long as they exist."""
    seconds = recorded(record) | dict(measured)
    listed = [test for test in sorted(seconds) if seconds[test] >= _LISTED_FROM_SECONDS and _exists(test)]
    record.write_text("".join(f"{seconds[test]:4.0f} {test}\n" for test in listed))


def _exists(test: str) -> bool:
    file, *_, function = test.partition("[")[0].split("::")
    return (ROOT / file).exists() and function in (ROOT / file).read_text()


if __name__ == "__main__":
    noted = ROOT / ".pytest_cache" / "v" / _CACHE_KEY
    if not noted.exists():
        sys.exit("No durations have been noted in this checkout. Run some tests first.")
    update(json.loads(noted.read_text()))
    print(f"{RECORD.relative_to(ROOT)} has {len(recorded())} tests. For the dearest, sort it with `sort -n`.")
