"""Detects the patches of gevent and eventlet under which a member in a thread would hang."""

from __future__ import annotations

import queue
import sys


def has_green_threads() -> bool:
    """Whether `threading` is patched. An event loop never yields, so it would block all other threads."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    return bool(
        (gevent and gevent.is_module_patched("threading"))
        or (eventlet and eventlet.is_monkey_patched("thread"))
    )


def can_start_member_in_thread() -> bool:
    """Whether threads are real, and so are their queues, which gevent replaces even with `thread=False`."""
    return not has_green_threads() and not queue.SimpleQueue.__module__.startswith("gevent")
