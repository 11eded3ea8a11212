"""The simulator finds each part of `member/recognition.py` when it is left out, or is too strict."""

from dataclasses import replace

from miniraft.member import recognition
from miniraft.sim.options import CALM
from tests.sim.planted import expect_violation

MIX_UPS = replace(CALM, clients=1, think_us=(50_000, 200_000), mix_up_rate=1.0, fault_ms=(500, 1500))


def test_a_wiped_member_that_is_accepted(monkeypatch):
    monkeypatch.setattr(recognition, "_is_replaced", lambda *_: False)
    expect_violation(["has a wrong directory", "goes on with a wrong directory"], MIX_UPS)


def test_an_old_copy_that_is_accepted(monkeypatch):
    monkeypatch.setattr(recognition, "_is_old_copy", lambda *_: False)
    expect_violation(["has a wrong directory", "goes on with a wrong directory"], MIX_UPS)


def test_a_lineage_that_is_not_compared(monkeypatch):
    introduce = recognition.Recognition.introduce

    def without_lineage(self, receiver_id):
        own = introduce(self, receiver_id)
        return own._replace(directory=own.directory._replace(lineage=0))

    monkeypatch.setattr(recognition.Recognition, "introduce", without_lineage)
    expect_violation("has a wrong directory", MIX_UPS)


def test_a_majority_that_stops_for_the_member_that_differs(monkeypatch):
    def stop(_self, _own, _peer, verdict, _listed_id):
        return verdict and verdict._replace(must_stop=True)

    monkeypatch.setattr(recognition.Recognition, "_count", stop)
    expect_violation("is turned away", MIX_UPS)
