"""Values that compress like Kubernetes's objects of the same size, and no better.

A value alternates between random letters and copies of its own earlier parts. The length of the runs of
letters decides what LZ4 saves; the size of their alphabet, how much more an entropy coder such as zstd's
saves. benchmarks/README.md has the real objects' ratios, to which both were fitted.
"""

from __future__ import annotations

import random
from functools import cache
from typing import NamedTuple

VARIANTS = 251  # of each size


class Texture(NamedTuple):
    """What values of about one size are made of."""

    size_bytes: int
    longest_run: int  # of random letters
    letters: int


TEXTURES = (
    Texture(474, 90, 92),  # a Lease object
    Texture(671, 70, 68),  # an event
    Texture(2903, 32, 76),  # a pod that has not started
    Texture(4152, 16, 76),  # a running pod
    Texture(4917, 20, 74),  # a node
    Texture(6000, 11, 68),  # a large pod
)
_SHORTEST_COPY, _LONGEST_COPY = 4, 28


def value(number: int, size_bytes: int) -> bytes:
    """Returns a value of this size that differs from those with nearby numbers.

    The first call for each size is slow, because it builds a template.
    """
    return _template(size_bytes).translate(_alphabet(number % VARIANTS))


@cache
def _template(size_bytes: int) -> bytes:
    texture = min(TEXTURES, key=lambda candidate: abs(candidate.size_bytes - size_bytes))
    chance, content = random.Random(0), bytearray()
    while len(content) < size_bytes:
        content += bytes(chance.choices(range(texture.letters), k=chance.randint(1, texture.longest_run)))
        start = chance.randrange(len(content))
        content += content[start : start + chance.randint(_SHORTEST_COPY, _LONGEST_COPY)]
    return bytes(content[:size_bytes])


@cache
def _alphabet(variant: int) -> bytes:
    """Returns a table for `bytes.translate` that permutes the ASCII codes, differently for each variant.

    A translated value keeps its repetitions and frequencies, and so compresses equally well.
    """
    ascii_codes = bytes(random.Random(variant).sample(range(128), 128))
    return ascii_codes + bytes(range(128, 256))
