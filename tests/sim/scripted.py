"""Helpers for tests that steer a simulation by hand."""

TIMEOUT_US = 60_000_000


def wait_until(simulation, condition):
    """Runs the simulation until `condition()` holds, for at most a virtual minute."""
    until_us = simulation.scheduler.now_us + TIMEOUT_US
    while not condition():
        assert simulation.scheduler.now_us < until_us
        simulation.scheduler.run_next()


def is_voter(simulation, pod):
    return pod.server is not None and pod.server.member_id in simulation.membership.newest.voters


def run_for(simulation, *, seconds):
    simulation.scheduler.run_until(simulation.scheduler.now_us + int(seconds * 1_000_000))
