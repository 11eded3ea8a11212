"""The order of a fair queue."""

from collections import Counter
from random import Random

import pytest

from miniraft.api.admission.fair_queue import EARLY_TURNS, FairQueue, Flow


class Served:
    """A queue whose flows always have another ticket, unless they are added with `once`."""

    def __init__(self, quantum=10):
        self.queue, self.spent, self.order = FairQueue(quantum), Counter(), []
        self._tickets = {}

    def add(self, name, cost, flow=None, *, once=False, line=None):
        flow = flow or Flow()
        ticket = self.queue.add(flow, line=line)
        self._tickets[ticket] = name, cost, flow, once, line
        return ticket

    def serve(self, turns=1):
        for _ in range(turns):
            self.queue.serve_next(self._serve, lambda: True)

    def _serve(self, ticket):
        name, cost, flow, once, line = self._tickets.pop(ticket)
        self.spent[name] += cost
        self.order.append(name)
        if not once:
            self.add(name, cost, flow, line=line)
        return cost


@pytest.mark.parametrize("seed", range(5))
def test_flows_get_equal_cost_whatever_their_tickets_cost(seed):
    random, served = Random(seed), Served()
    for name in range(8):
        flow, cost = Flow(), random.choice((1, 3, 50))
        for _ in range(random.choice((1, 100))):
            served.add(name, cost, flow)
    served.serve(8 * EARLY_TURNS)
    served.spent.clear()
    served.serve(2000)
    assert len(served.spent) == 8
    assert max(served.spent.values()) - min(served.spent.values()) <= 2 * (50 + 10), "one turn at each end"


def test_a_new_flow_is_next_beside_a_thousand_busy_ones():
    served = Served()
    for name in range(1000):
        served.add(name, 10)
    served.serve(1000 * (EARLY_TURNS + 1) + 300)
    served.add("new", 1, once=True)
    served.serve()
    assert served.order[-1] == "new"


def test_endless_new_flows_starve_nobody():
    served = Served()
    served.add("old", 10)
    served.serve(EARLY_TURNS)
    served.spent.clear()
    for _ in range(1000):
        served.add("new", 10, once=True)
        served.add("new", 10, once=True)
        served.serve()
    assert served.spent == {"old": 5000, "new": 5000}


def test_a_flow_that_has_paused_goes_before_a_crowd_of_new_ones():
    served, paused = Served(), Flow()
    paused.has_paused = True
    for name in range(1000):
        served.add(name, 10, paused if name == 500 else None)
    served.serve(EARLY_TURNS)
    assert served.order == [500] * EARLY_TURNS


def test_a_new_flow_is_not_passed_over_for_ever_by_newer_ones():
    served = Served()
    served.add("first", 10, once=True)
    for _ in range(3):
        for _ in range(100):
            served.add("newer", 10, once=True)
            served.serve()
        served.queue.tidy()
    assert "first" in served.order


def test_an_idle_flow_saves_up_only_one_quantum():
    served, idle = Served(), Flow()
    idle.early_turns = 0
    served.add("busy", 10)
    served.serve(1000)
    served.add("idle", 10, idle)
    served.order.clear()
    served.serve(100)
    assert 50 <= served.order.count("idle") <= 51


def test_the_lines_of_a_flow_take_turns():
    served, flow = Served(), Flow()
    for _ in range(100):
        served.add("long", 10, flow, line="long")
    served.add("short", 10, flow, line="short", once=True)
    served.serve(2)
    assert served.order == ["long", "short"]


def test_a_ticket_that_is_given_up_leaves_nothing_behind():
    served, flow = Served(), Flow()
    served.add("stays", 1, once=True)
    ticket = served.add("gone", 1, flow)
    ticket.remove_callback()
    ticket.remove_callback()
    assert served.queue.length == 1
    served.serve()
    assert (served.order, served.queue.length, flow.is_listed) == (["stays"], 0, False)
    served.add("gone", 1, flow).leave()
    served.queue.tidy()
    assert not flow.is_listed


@pytest.mark.parametrize("seed", range(5))
def test_length_and_cost_count_exactly_the_tickets_that_wait(seed):
    random, queue, flows, waiting = Random(seed), FairQueue(10), [Flow() for _ in range(3)], []

    def serve(ticket):
        waiting.remove(ticket)
        ticket.leave()  # changes nothing once it is served
        return 4

    for _ in range(300):
        action = random.choice(("add", "add", "add", "cancel", "serve")) if waiting else "add"
        if action == "add":
            waiting.append(
                queue.add(random.choice(flows), line=random.randrange(2), cost=random.randint(1, 99))
            )
        elif action == "cancel":
            ticket = waiting.pop(random.randrange(len(waiting)))
            ticket.remove_callback()
            ticket.leave()
        else:
            queue.serve_next(serve, lambda: True)
        assert (queue.length, queue.cost) == (len(waiting), sum(ticket.cost for ticket in waiting))
