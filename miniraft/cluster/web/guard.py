"""Moved to `miniraft/view/guard.py`."""

from miniraft.view.guard import TOKEN_HEADER, Refusal, own_names, protecting_headers, refusal

__all__ = ["TOKEN_HEADER", "Refusal", "own_names", "protecting_headers", "refusal"]
