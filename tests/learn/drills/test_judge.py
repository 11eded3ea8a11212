"""What a check says while it waits."""

import pytest

from miniraft.learn.lab.drills.judge import Judge, NotYet
from miniraft.learn.lab.drills.site import Site

pytestmark = pytest.mark.real_time


def test_a_check_gives_each_advice_at_once_and_only_once(tmp_path):
    said, said_before = [], []
    reasons = [NotYet("no pods", "restart it.")] * 3 + [NotYet("no node")]

    def attempt():
        said_before.append(len(said))
        if reasons:
            raise reasons.pop(0)

    judge = Judge(Site(tmp_path, "deployment", 2379, 1), said.append)
    judge.is_advising = True
    judge.wait_for(attempt)
    reasons_said = [line.partition("; waiting")[0] for line in said]
    assert reasons_said == ["no verdict yet: no pods: restart it", "no verdict yet: no node"]
    assert said_before == [0, 1, 1, 1, 2]


@pytest.mark.parametrize(("cover", "shown"), [("", []), ("not ready", ["no verdict yet: not ready"])])
def test_the_check_does_not_reveal_the_cause(tmp_path, monkeypatch, cover, shown):
    monkeypatch.setattr("miniraft.learn.lab.drills.judge._QUIET_SECONDS", -1)
    said, reasons = [], [NotYet("the scheduler fails", "see its log")]

    def attempt():
        if reasons:
            raise reasons.pop()

    judge = Judge(Site(tmp_path, "scheduling", 2379, 1), said.append)
    judge.is_advising = True
    with judge.saying_only(cover):
        judge.wait_for(attempt)
    assert [line.partition("; waiting")[0] for line in said] == shown
