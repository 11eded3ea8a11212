"""Makes the steps of long operations short, so that a small keyspace takes many of them."""

import sys

from miniraft.storage.keyspace import earlier_keys
from miniraft.storage.thresholds import DEFAULT_THRESHOLDS


def shorten_steps(monkeypatch, keys):
    """Makes a step `keys` keys long in all modules that have been imported."""
    for name, module in list(sys.modules.items()):
        if name.startswith("miniraft."):
            for constant in vars(module).keys() & {"STEP_KEYS", "RUN_PAIRS"}:
                monkeypatch.setattr(module, constant, keys)
    monkeypatch.setattr(earlier_keys, "_SEGMENT_CHANGES", keys + 1)  # a run must fit into a segment
    monkeypatch.setattr(DEFAULT_THRESHOLDS, "kept_changes", 4 * keys)
    monkeypatch.setattr(DEFAULT_THRESHOLDS, "step_events", 4 * keys)
    monkeypatch.setattr(DEFAULT_THRESHOLDS, "steps_at_once", 2)
    monkeypatch.setattr(DEFAULT_THRESHOLDS, "step_keys", keys)
