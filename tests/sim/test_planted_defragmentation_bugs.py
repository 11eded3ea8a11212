"""The simulator runs the real --auto-defragment, and finds it if two members defragment at once."""

from dataclasses import replace

import pytest

from miniraft.member.maintenance.defragmentation import Defragmenter
from miniraft.sim.options import CALM
from miniraft.sim.simulation import Simulation
from tests.sim.planted import expect_violation

pytestmark = pytest.mark.slow

AGEING = replace(CALM, auto_defragment=True, safety_ms=40_000)


def test_members_take_turns_although_their_answers_are_out_of_date():
    for seed in range(1, 4):
        simulation = Simulation(seed, AGEING)
        simulation.run()
        assert sum("defragments" in line for line in simulation.trace.lines) >= 3


def test_a_member_that_defragments_without_asking_again(monkeypatch):
    has_turn = Defragmenter._has_turn

    async def asks_once(self):
        return self._is_busy or await has_turn(self)

    monkeypatch.setattr(Defragmenter, "_has_turn", asks_once)
    expect_violation("defragment at the same time", AGEING)
