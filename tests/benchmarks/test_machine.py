"""Parsing CPU times from /proc."""

import os
import time

import pytest

from benchmarks import machine


def test_process_names_may_contain_spaces_and_brackets():
    fields = "S 1 2 3 4 5 6 7 8 9 10 250 50 0 0 20 0"
    assert machine.process_seconds(f"42 (a) b (c) {fields}") == 300 / machine.TICKS_PER_SECOND


def test_idle_and_stolen_time_are_not_busy_time():
    busy, stolen = machine.machine_seconds("cpu  100 20 30 9999 888 4 6 70 0 0\ncpu0 1 1 1\n")
    assert (busy, stolen) == (160 / machine.TICKS_PER_SECOND, 70 / machine.TICKS_PER_SECOND)


def test_load_of_other_programs(monkeypatch):
    monkeypatch.setattr(os, "cpu_count", lambda: 2)
    before = machine.Reading(10.0, {1: 5.0, 2: 1.0}, 100.0, 0.0)
    after = machine.Reading(20.0, {1: 9.0, 2: 3.0}, 109.0, 1.0)
    usage = machine.between(before, after)
    assert usage.processes == {1: 4.0, 2: 2.0}
    assert usage.other_load == pytest.approx((9 - 6 + 1) / 20)


def test_cpu_time_of_running_and_missing_processes():
    own, missing = os.getpid(), 2**22 + 1  # above the highest process id of Linux
    before = machine.read([own, missing])
    until = time.process_time() + 0.1
    while time.process_time() < until:
        pass
    usage = machine.between(before, machine.read([own, missing]))
    assert usage.processes[own] >= 0.08
    assert usage.processes[missing] == 0
