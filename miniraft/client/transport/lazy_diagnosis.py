"""Imports `diagnosis`, which is slow to import, when the first connection fails."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import ssl

    from miniraft.client.transport.certificates import Files
    from miniraft.client.transport.diagnosis import Diagnosis


def try_to_diagnose(
    endpoint: str, files: Files, timeout: float, context: ssl.SSLContext | None = None
) -> Diagnosis | None:
    """Returns what `diagnose` does, or None if a module that it needs cannot be loaded at the moment.

    The connection may have failed because the program has no free descriptor. An import then fails too: with
    OSError for a module in Python, and with ImportError for a compiled one.
    """
    try:
        from miniraft.client.transport.diagnosis import diagnose

        return diagnose(endpoint, files, timeout, context)
    except (OSError, ImportError):
        return None
