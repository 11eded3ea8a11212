"""Who is in the cluster (`member_list.py`), and the changes that clients ask for (`changes.py`)."""

from typing import TYPE_CHECKING

from miniraft.moved import forward

if not TYPE_CHECKING:
    __getattr__ = forward(__name__)  # this was a module
