"""Decodes HPACK's Huffman code (RFC 7541, section 5.2 and appendix B) one byte at a time.

The state between two bytes is a node of the code tree. The transitions from a node are computed when they are
first needed, and cached.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Sequence

# Appendix B: the code length in bits for each byte value, then for the end-of-string symbol.
# fmt: off
_CODE_BITS: Final = (
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
    28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6,
    5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
    15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7,
    7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23,
    24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22, 21, 20, 22, 22, 23, 23, 21,
    23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24,
    21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23,
    26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26, 30,
)
# fmt: on
_END_OF_STRING: Final = 256

_Step: TypeAlias = "tuple[bytes, _Node]"  # the decoded text, and the next node


class HuffmanError(ValueError):
    """The bytes are not a valid Huffman-coded string."""


class _Node:
    """A node of the code tree."""

    __slots__ = ("children", "is_padding", "steps", "symbol")

    def __init__(self, children: Sequence[_Node] = (), symbol: int = -1) -> None:
        self.children = children  # by the next bit
        self.symbol = symbol  # of a leaf
        self.is_padding = False  # a string may end here: up to 7 bits of end-of-string as padding
        self.steps: list[_Step | None] = []  # by input byte; allocated when the node is first reached

    def find_step(self, byte: int) -> _Step:
        """Computes and caches the transition for a byte. Raises HuffmanError."""
        node, text = self, bytearray()
        for shift in range(7, -1, -1):
            node = node.children[byte >> shift & 1]
            if node.symbol == _END_OF_STRING:
                raise HuffmanError("a string contains the end-of-string symbol")
            if node.symbol >= 0:
                text.append(node.symbol)
                node = _ROOT
        if not node.steps:
            node.steps = [None] * 256
        step = self.steps[byte] = (bytes(text), node)
        return step


def _code_tree() -> _Node:
    """Builds the tree from its deepest level. The code is canonical: a level begins with its leaves."""
    leaves: list[list[_Node]] = [[] for _ in range(max(_CODE_BITS) + 1)]  # by depth
    for symbol, bits in enumerate(_CODE_BITS):
        leaves[bits].append(_Node(symbol=symbol))
    level: list[_Node] = []
    for first in reversed(leaves):
        level = first + [_Node(level[at : at + 2]) for at in range(0, len(level), 2)]
    (root,) = level
    root.steps = [None] * 256
    node = root
    for _ in range(8):  # the end-of-string symbol starts with ones
        node.is_padding = True
        node = node.children[1]
    return root


_ROOT: Final = _code_tree()


def decode_huffman(coded: bytes) -> bytes:
    """Returns the decoded string. Raises HuffmanError."""
    node = _ROOT
    pieces = []
    for byte in coded:
        text, node = node.steps[byte] or node.find_step(byte)
        pieces.append(text)
    if not node.is_padding:
        raise HuffmanError("a string has invalid padding")
    return b"".join(pieces)
