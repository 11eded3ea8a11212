"""Values for tests that need a database to grow: miniraft compresses those that repeat themselves."""

from base64 import b64encode
from random import Random


def incompressible(size_bytes, seed=0):
    """Returns ASCII bytes in which LZ4 finds nothing to shorten."""
    return b64encode(Random(seed).randbytes(size_bytes))[:size_bytes]
