"""A minimal Store made of sorted dicts, in which every write is immediately durable."""

from sortedcontainers import SortedDict

from miniraft.storage.runs import in_runs
from miniraft.storage.store import Bucket, StoreDamaged


class DictStore:
    """Buckets of bytes. `operations` counts writes, `copy` returns what a crash would leave."""

    def __init__(self):
        self.buckets = {bucket: SortedDict() for bucket in Bucket}
        self.operations = 0
        self.name = "dict"
        self.is_changing = False
        self.is_drop_awaited = False

    def get(self, bucket, key):
        return self.buckets[bucket].get(key)

    def get_many(self, bucket, keys, max_bytes):
        return [self.buckets[bucket][key] for key in keys]

    def get_all(self, bucket, keys):
        return [self.get(bucket, key) for key in keys]

    def damaged(self, reason):
        return StoreDamaged(self.name, reason)

    def put(self, bucket, key, value):
        self.operations += 1
        self.buckets[bucket][key] = value

    def append(self, bucket, keys, values):
        assert [*keys] == sorted(keys)
        assert self.buckets[bucket].keys().isdisjoint(keys)
        for key, value in zip(keys, values, strict=True):
            self.put(bucket, key, value)

    def delete(self, bucket, key):
        self.operations += 1
        self.buckets[bucket].pop(key, None)

    def drop(self, places, *, is_last):
        for place in places:
            self.delete(Bucket.KEY, place)

    def pending_drops(self):
        return 0

    def scan(self, bucket, start=b"", end=None):
        values = self.buckets[bucket]
        for key in values.irange(start, end, inclusive=(True, False)):
            yield key, values[key]

    def scan_runs(self, bucket, start=b"", end=None):
        return in_runs(self.scan(bucket, start, end))

    def pending_operations(self):
        return 0

    def begin_commit(self):
        return None

    def size_bytes(self):
        return self.size_in_use_bytes()

    def size_in_use_bytes(self):
        return sum(len(key) + len(value) for values in self.buckets.values() for key, value in values.items())

    def uncompressed_bytes(self):
        return self.size_in_use_bytes()

    def close(self):
        pass

    def copy(self):
        other = DictStore()
        other.buckets = {bucket: SortedDict(values) for bucket, values in self.buckets.items()}
        return other
