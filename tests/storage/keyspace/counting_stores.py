"""Stores that count how much the keyspace reads and writes."""

from tests.support.dict_store import DictStore


class CountingStore(DictStore):
    """Counts the keys and bytes read or written since the last call of `take_counts`."""

    keys = size = 0

    def get(self, bucket, key):
        value = super().get(bucket, key)
        self.count(value)
        return value

    def get_many(self, bucket, stored_keys, max_bytes):
        values = []
        for stored_key in stored_keys:
            values.append(self.get(bucket, stored_key))
            max_bytes -= len(values[-1])
            if max_bytes <= 0:
                break
        return values

    def put(self, bucket, key, value):
        super().put(bucket, key, value)
        self.count(value)

    def count(self, value):
        self.keys += 1
        self.size += len(value or b"")

    def take_counts(self):
        counts = self.keys, self.size
        self.keys = self.size = 0
        return counts


class ReadCountingStore(CountingStore):
    def get_all(self, bucket, stored_keys):
        return [self.get(bucket, stored_key) for stored_key in stored_keys]
