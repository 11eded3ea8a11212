"""Moved to `miniraft/view/screen.py`."""

from miniraft.view.screen import KEYS, REDRAW_SECONDS, KeyParser, Screen

__all__ = ["KEYS", "REDRAW_SECONDS", "KeyParser", "Screen"]
