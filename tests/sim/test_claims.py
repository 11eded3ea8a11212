"""The simulator's matching of answers to log entries."""

from miniraft.sim.checkers.claims import Claims


def test_an_answer_moves_to_another_entry_if_a_later_answer_fits_only_its_own():
    claims = Claims()
    assert [claims.claim(fitting) for fitting in ([78, 89], [78])] == [True, True]


def test_two_entries_do_not_explain_three_answers():
    claims = Claims()
    assert [claims.claim(fitting) for fitting in ([78, 89], [78], [78, 89])] == [True, True, False]


def test_an_answer_that_fits_no_entry():
    assert not Claims().claim([])
