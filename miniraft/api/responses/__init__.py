"""How responses are encoded, and the one bound on the memory that they take."""

from typing import TYPE_CHECKING

from miniraft.moved import forward

if not TYPE_CHECKING:
    __getattr__ = forward(__name__)  # this was a module
