"""The model accepts what a correct cluster may hold, and nothing else."""

import pytest

from tests.lifecycle.checks import alarming_line
from tests.lifecycle.model import ABSENT, AUTHENTICATION, KeyState, Model, Record

KEY = Record("key", "a")
FIRST, SECOND = KeyState(111, 1, 0), KeyState(222, 2, 0)


def write(model, state, revision=None, record=KEY):
    """Without a revision, the write gets no answer."""
    model.send({record: state})
    if revision:
        model.acknowledge({record: state}, revision)


def problems(model, state, revision=0):
    return model.observe("key", {} if state is ABSENT else {KEY: state}, {KEY: revision})


@pytest.fixture
def model():
    model = Model()
    write(model, FIRST, revision=2)
    return model


def test_an_acknowledged_write_must_be_there_once_and_at_its_revision(model):
    assert problems(model, FIRST, 2) == []
    assert problems(model, ABSENT) == [f"key a is absent, not {FIRST}"]
    assert problems(model, FIRST._replace(version=2), 2)
    assert problems(model, FIRST, 3) == ["key a was written at revision 2, not 3"]


@pytest.mark.parametrize(("record", "state"), [(Record("lease", "1"), "granted"), (Record("user", "1"), ())])
def test_leases_and_users_neither_vanish_nor_return(record, state):
    model = Model()
    assert model.observe(record.kind, {record: state}) == [f"{record} was never written"]
    write(model, state, 1, record)
    assert model.observe(record.kind, {})
    assert not model.observe(record.kind, {record: state})
    write(model, ABSENT, 1, record)
    assert model.observe(record.kind, {record: state})


def test_a_write_without_an_answer_may_appear_late_but_must_then_stay(model):
    write(model, SECOND)
    assert model.certain("key") == {}
    assert not problems(model, FIRST, 2)
    assert not problems(model, SECOND, 9)
    assert problems(model, FIRST, 2)
    assert model.certain("key") == {KEY: SECOND}


@pytest.mark.parametrize(("revision", "may_lack_second"), [(2, True), (3, False)])
def test_a_backup_has_the_writes_up_to_its_revision_and_none_from_after_its_end(
    model, revision, may_lack_second
):
    mark = model.mark()
    write(model, SECOND, revision=3)
    backup = model.copy(mark)
    write(model, ABSENT, revision=4)
    model.go_back(backup, revision)
    assert problems(model, ABSENT)
    assert (not problems(model, FIRST, 2)) == may_lack_second


def test_a_write_that_one_restore_has_undone_is_not_expected_after_the_next(model):
    mark = model.mark()
    write(model, SECOND, revision=3)
    model.go_back(model.copy(mark), revision=2)
    model.go_back(model.copy(model.mark()), revision=50)
    assert not problems(model, FIRST, 2)


def test_a_user_is_banned_only_while_that_is_certain(model):
    user = Record("user", "ada")
    write(model, ("role",), 1, user)
    write(model, "enabled", record=AUTHENTICATION)
    assert not model.ban("stranger")
    model.acknowledge({AUTHENTICATION: "enabled"}, 0)
    assert model.ban("stranger")
    backup = model.copy(model.mark())
    write(model, ABSENT, record=user)
    assert not model.ban("ada")
    model.acknowledge({user: ABSENT}, 0)
    assert model.ban("ada")
    model.go_back(backup)
    assert not model.ban("ada")


def test_enabling_authentication_again_starts_a_new_denial(model):
    write(model, "enabled", 1, AUTHENTICATION)
    before = model.ban("stranger")
    write(model, ABSENT, 1, AUTHENTICATION)
    write(model, "enabled", 1, AUTHENTICATION)
    assert model.ban("stranger") not in (None, before)


def test_only_etcd_may_panic_and_only_on_a_full_disk():
    full = '{"level":"warn","error":"write db: no space left on device"}\n'
    assert alarming_line(full, is_etcd=False) is None
    assert alarming_line(full + "panic: failed to save", is_etcd=True) is None
    assert alarming_line("panic: failed to save", is_etcd=True)
    assert alarming_line(full + "Traceback (most recent call last):", is_etcd=False)
