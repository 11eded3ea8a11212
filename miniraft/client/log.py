"""The client's log, `miniraft.client`. Only failures and recoveries call it, and never with a value."""

from __future__ import annotations

import sys
from functools import cache
from typing import TYPE_CHECKING, Literal

if TYPE_CHECKING:
    from logging import Logger


def log(level: Literal["debug", "info", "warning"], message: str, *arguments: object) -> None:
    """Logs a message. A program without `logging` has no handler, and is spared the slow import."""
    if "logging" in sys.modules:
        getattr(_logger(), level)(message, *arguments, stacklevel=2)


@cache
def _logger() -> Logger:
    import logging

    logger = logging.getLogger("miniraft.client")
    logger.addHandler(logging.NullHandler())  # otherwise warnings would go to stderr
    return logger
