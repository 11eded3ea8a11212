"""--self-heal: `decisions.py` decides what to do, and `healer.py` probes the members and does it."""

from typing import TYPE_CHECKING

from miniraft.moved import forward

if not TYPE_CHECKING:
    __getattr__ = forward(__name__)  # this was a module
