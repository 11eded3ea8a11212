"""Simulates corruption on disk."""

from miniraft.storage.store import Bucket


def damage_value(path, value):
    """Flips a bit in every occurrence of a value in a file, which may be in use."""
    with path.open("r+b") as file:
        while (offset := file.read().find(value)) >= 0:
            file.seek(offset)
            file.write(bytes([value[0] ^ 1]))
            file.flush()
            file.seek(0)  # a commit may have copied the page meanwhile


def corrupt_revision(server, revision):
    """Replaces "v" with "w" in one revision of a running member. Its checksum stays valid."""
    store = server.node.member.store
    key = next(key for key, _ in store.scan(Bucket.KEY) if int.from_bytes(key[:8]) == revision)
    store.put(Bucket.KEY, key, store.get(Bucket.KEY, key).replace(b"v", b"w"))
