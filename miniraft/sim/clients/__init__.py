"""The simulated clients. Those for leases, locks and watches come with the checker of their guarantees."""

from typing import TYPE_CHECKING

from miniraft.moved import forward

if not TYPE_CHECKING:
    __getattr__ = forward(__name__)  # this was a module
