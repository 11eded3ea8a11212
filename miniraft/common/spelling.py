"""Finds the word that a user has most likely meant."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable


def most_similar(word: str, known: Iterable[str], *, cutoff: float = 0.75) -> str:
    """Returns the known word that was most likely meant, or "" if none is similar.

    `cutoff` is the least similarity that counts, from 0 to 1.
    """
    from difflib import get_close_matches

    return next(iter(get_close_matches(word, list(known), n=1, cutoff=cutoff)), "")
