"""Moved to `miniraft/view/render.py`."""

from miniraft.view.render import HELP, event_text, local_time, render, status_text

__all__ = ["HELP", "event_text", "local_time", "render", "status_text"]
