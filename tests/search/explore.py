"""Visits the states of a scenario: breadth first, so that the execution of a violation is a shortest one."""

import math
import time
from typing import NamedTuple

from tests.search import progress
from tests.search.history import Violation
from tests.search.steps import SearchedCluster, in_words


class Outcome(NamedTuple):
    states: int
    depth: int  # all executions of this many steps were visited
    is_exhausted: bool = False  # no step leads to a new state
    violation: str = ""
    execution: tuple = ()  # in words, with the scenario's beginning: `Cluster.replay` takes it

    def __str__(self):
        if self.violation:
            return "\n".join((self.violation, *(f"    {line}" for line in self.execution)))
        reach = "all states" if self.is_exhausted else f"all executions of {self.depth} steps"
        return f"{reach}; {self.states:,} states visited"


def search(scenario, max_depth=math.inf, seconds=math.inf):
    """Progress is checked in the states from which steps are taken. `seconds`: of CPU time."""
    cluster, until = SearchedCluster(scenario), time.process_time() + seconds
    try:
        frontier = [cluster.replay(scenario.beginning)]
    except Violation as violation:
        return Outcome(0, 0, False, str(violation), scenario.beginning)
    sources, depth = {frontier[0]: None}, 0

    def failed(violation, state, *last):
        steps = [*last]
        while sources[state] is not None:
            state, step = sources[state]
            steps.insert(0, step)
        execution = (*scenario.beginning, *map(in_words, steps))
        return Outcome(len(sources), depth, False, str(violation), execution)

    while frontier and depth < max_depth:
        found = []
        for state in frontier:
            if time.process_time() > until:
                return Outcome(len(sources), depth)
            for step, after in _checked_steps(cluster, state):
                if isinstance(after, Violation):
                    return failed(after, state, *filter(None, [step]))
                if after not in sources:
                    sources[after] = (state, step)
                    found.append(after)
        frontier, depth = found, depth + 1
    return Outcome(len(sources), depth, not frontier)


def walk(scenario, random, walks, length):
    """Takes random steps, to reach depths that `search` does not. The execution need not be short."""
    cluster, seen = SearchedCluster(scenario), set()
    for _ in range(walks):
        state, execution = cluster.replay(scenario.beginning), [*scenario.beginning]
        for _ in range(length):
            by_action = {}
            for step, after in _checked_steps(cluster, state):
                if isinstance(after, Violation):
                    last = map(in_words, filter(None, [step]))
                    return Outcome(len(seen), 0, False, str(after), (*execution, *last))
                seen.add(after)
                by_action.setdefault(step[0], []).append((step, after))
            if not by_action:  # the scenario's bounds allow no further step
                break
            step, state = random.choice(random.choice([*by_action.values()]))
            execution.append(in_words(step))
    return Outcome(len(seen), 1)


def _checked_steps(cluster, state):
    yield from cluster.steps(state)
    try:
        progress.check(cluster, state)
    except Violation as violation:
        yield None, violation
