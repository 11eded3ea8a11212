"""Recognises data directories that were wiped, belong to another cluster, or are stale copies.

Peers exchange an `introduction.py`, in which `stale_directories.py` finds what a member has forgotten.
`rules.py` says what each difference means, and `recognition.py` acts.
"""

from typing import TYPE_CHECKING

from miniraft.moved import forward

if not TYPE_CHECKING:
    __getattr__ = forward(__name__)  # this was a module
