"""Runs users' programs, with the real client, against a simulated cluster in virtual time."""

from typing import TYPE_CHECKING

from miniraft.moved import forward

if not TYPE_CHECKING:
    __getattr__ = forward(__name__)  # this was a module
