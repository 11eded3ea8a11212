"""Sends log lines to systemd's journal with their priorities, in the journal's native protocol."""

from __future__ import annotations

import logging
import socket
import sys
from pathlib import Path
from typing import TextIO

SOCKET_PATH = "/run/systemd/journal/socket"
# The lowest level of each syslog priority: crit, err, warning, info, debug
_PRIORITIES = {2: logging.CRITICAL + 1, 3: logging.ERROR, 4: logging.WARNING, 6: logging.INFO, 7: 0}


class JournalHandler(logging.StreamHandler[TextIO]):
    """Writes to the journal. A line that the journal does not take at once goes to stderr."""

    def emit(self, record: logging.LogRecord) -> None:
        """Sends one record."""
        priority = next(number for number, level in _PRIORITIES.items() if record.levelno >= level)
        program = Path(sys.argv[0]).name.replace("__main__.py", "miniraft")
        # Both formatters escape line breaks, which would end the field.
        entry = f"PRIORITY={priority}\nSYSLOG_IDENTIFIER={program}\nMESSAGE={self.format(record)}\n"
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as journal:
                journal.sendto(entry.encode(errors="backslashreplace"), socket.MSG_DONTWAIT, SOCKET_PATH)
        except OSError:
            super().emit(record)
