"""Moved to `miniraft/view/plain.py`."""

from miniraft.view.plain import PlainOutput, agrees, status_line

__all__ = ["PlainOutput", "agrees", "status_line"]
