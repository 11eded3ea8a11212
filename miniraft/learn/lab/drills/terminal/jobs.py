"""Runs `miniraft open` so that it ends with the drill: as a background job, it would keep its port."""

from __future__ import annotations

import signal
import threading
from typing import TYPE_CHECKING

from miniraft.learn.lab.drills import control
from miniraft.tools.open.command import main

if TYPE_CHECKING:
    from miniraft.learn.lab.drills.site import EtcdNode, Site


def run_open(site: Site, _node: EtcdNode, words: list[str]) -> int:
    """Runs `miniraft open` with the arguments `words`; returns its exit code."""

    def end_with_drill() -> None:
        control.wait_for_end(site.directory)
        signal.raise_signal(signal.SIGTERM)

    if control.is_running(site.directory):
        threading.Thread(target=end_with_drill, daemon=True).start()
    return main(words)
