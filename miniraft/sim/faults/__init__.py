"""What goes wrong in a run: faults of machines and networks, and the actions of operators."""

from typing import TYPE_CHECKING

from miniraft.moved import forward

if not TYPE_CHECKING:
    __getattr__ = forward(__name__)  # this was a module
