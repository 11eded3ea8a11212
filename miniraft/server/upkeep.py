"""Warns of what will trouble a member later, while there is time to mend it."""

from __future__ import annotations

import google_crc32c

from miniraft.server import log


def warn_of_slow_checksums() -> None:
    """Warns if google-crc32c runs without its C extension, as where there is no wheel with it."""
    if google_crc32c.implementation != "c":
        log.event(
            "warn",
            "checksums run in pure Python: large writes take seconds, and may cause elections",
            fix="install miniraft where google-crc32c has its C extension, such as Debian instead of Alpine",
        )
