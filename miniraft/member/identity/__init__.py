"""A member is its data directory: how wiped, foreign and old copies of one are recognised.

Peers exchange an `introduction.py`, in which `stale_directories.py` finds what a member has forgotten. `rules.py`
says what each difference means, and `recognition.py` acts.
"""

from typing import TYPE_CHECKING

from miniraft.moved import forward

if not TYPE_CHECKING:
    __getattr__ = forward(__name__)  # this was a module
