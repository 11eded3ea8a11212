"""Runs of the simulator in which a planted bug has to be found.

In `test_planted_*.py`, a test that takes `monkeypatch` plants one bug, and ends with `expect_violation`.
`strength.py` relies on that: it plants the same bugs, and looks for them with the default options.
"""

from dataclasses import replace

import pytest

from miniraft.sim.cluster import server
from miniraft.sim.simulation import Simulation
from miniraft.sim.world import Violation
from tests.support.seeds import any_seed

SEEDS = 200  # far more than any test needs, because any change to a member changes all runs


def expect_violation(text, options=None):
    """Runs seeds until a violation's message contains `text`, or one item if it is a list.

    `options` that provoke the bug only save time.
    """
    search([text] if isinstance(text, str) else text, options)


def search(texts, options):
    others = []

    def is_reported(seed):
        try:
            Simulation(seed, options).run()
        except Violation as violation:
            others.append(f"{seed}: {violation}")
            return any(part in str(violation) for part in texts)
        return False

    if not any_seed(is_reported, range(1, SEEDS + 1)):
        pytest.fail(f"none of {SEEDS} runs reported {texts}; other violations: {others}")


def plant_command(monkeypatch, kind, **changes):
    """Changes how all members handle log entries of one kind."""
    commands = [
        replace(command, **changes) if command.kind == kind else command for command in server.COMMANDS
    ]
    monkeypatch.setattr(server, "COMMANDS", commands)
