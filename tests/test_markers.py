"""`make test` cannot come to depend on another program unnoticed."""

import pytest

from tests.support.requirements import require


def test_a_requirement_without_the_marker_fails_even_if_it_is_met():
    with pytest.raises(pytest.fail.Exception, match=r"needs a browser.*pytest\.mark\.programs"):
        require(True, "a browser", "install one")


@pytest.mark.programs
def test_a_missing_program_skips_or_fails(monkeypatch):
    for setting, outcome in (("0", pytest.skip.Exception), ("1", pytest.fail.Exception)):
        monkeypatch.setenv("MINIRAFT_REQUIRE_ALL", setting)
        with pytest.raises(outcome, match="a browser is not available: install one"):
            require(False, "a browser", "install one")


def test_a_fixture_implies_the_marker(request, other_programs):
    assert request.node.get_closest_marker("programs")


@pytest.mark.parametrize("server", ["miniraft", "etcd"])
def test_a_parameter_implies_the_marker(request, server):
    assert bool(request.node.get_closest_marker("programs")) == (server == "etcd")
