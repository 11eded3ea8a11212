"""bbolt files for tests."""

import io
from unittest.mock import patch

from miniraft.etcd_files.bolt.pages import LEAF_ELEMENT
from miniraft.etcd_files.bolt.writer import packed, pages_needed, write_database

RUN_PAIRS = 7


def runs_of(pairs):
    """Packs the pairs into runs for the writer."""
    keys, values = [key for key, _ in pairs], [value for _, value in pairs]
    return [
        packed((keys[n : n + RUN_PAIRS], values[n : n + RUN_PAIRS])) for n in range(0, len(pairs), RUN_PAIRS)
    ]


def bolt_file(buckets, leaf_bytes=4000):
    """Returns a bbolt file with the buckets {name: pairs}. Small leaves give a tree even with few pairs."""
    sink = io.BytesIO()
    pairs = [pair for bucket in buckets.values() for pair in bucket]
    content_bytes = sum(len(key) + len(value) + LEAF_ELEMENT.size for key, value in pairs)
    in_runs = [(name, runs_of(bucket)) for name, bucket in sorted(buckets.items())]
    with patch("miniraft.etcd_files.bolt.writer._LEAF_BYTES", leaf_bytes):
        write_database(sink.write, in_runs, pages_needed(content_bytes, len(buckets)))
    return sink.getvalue()
