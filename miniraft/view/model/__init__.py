"""What happened in a cluster, from what its members tell. Nothing here does I/O.

Members' clocks differ, so they send durations. The viewer places an event by the fastest response that it has
had from that member, holds it for 120 ms, and puts causes first. The member list and the writes are taken
from the member that has applied the most.
"""

from typing import TYPE_CHECKING

from miniraft.moved import forward

if not TYPE_CHECKING:
    __getattr__ = forward(__name__)  # this was a module
