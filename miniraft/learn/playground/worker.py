"""Starts the cluster in a Web Worker."""

from __future__ import annotations

from random import SystemRandom
from typing import TYPE_CHECKING

from miniraft.learn.playground.page import Page
from miniraft.learn.playground.script import MAX_SEED

if TYPE_CHECKING:
    from collections.abc import Callable


def begin(send: Callable[[str], None], clock_ms: float, start_ms: float, link: str) -> Page:
    """Creates the web UI's back end, for `link` or a random seed. Call its `advance` regularly.

    `send` gets each message for the web UI, as JSON. `clock_ms` is the browser's clock, and `start_ms` the
    displayed time at which a run starts.
    """
    return Page(send, clock_ms, start_ms, SystemRandom().randint(0, MAX_SEED), link)
