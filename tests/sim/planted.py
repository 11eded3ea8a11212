"""Runs of the simulator in which a planted bug has to be found."""

from dataclasses import replace

import pytest

from miniraft.sim import server
from miniraft.sim.simulation import Simulation
from miniraft.sim.world import Violation

SEEDS = 40


def expect_violation(text, options=None, first_seed=1):
    """Runs seeds until a violation's message contains `text`, or one item if it is a list.

    `first_seed`, a seed known to find the bug, only saves time: all other seeds are tried after it.
    """
    texts = [text] if isinstance(text, str) else text
    others = []
    for seed in [*range(first_seed, SEEDS + 1), *range(1, first_seed)]:
        try:
            Simulation(seed, options).run()
        except Violation as violation:
            if any(part in str(violation) for part in texts):
                return
            others.append(f"{seed}: {violation}")
    pytest.fail(f"none of {SEEDS} runs reported {texts}; other violations: {others}")


def plant_command(monkeypatch, kind, **changes):
    """Changes how all members handle log entries of one kind."""
    commands = [replace(one, **changes) if one.kind == kind else one for one in server.COMMANDS]
    monkeypatch.setattr(server, "COMMANDS", commands)
