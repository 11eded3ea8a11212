"""An in-memory `Disk` that fails as real ones do.

After a power loss, any subset of the unsynced sectors survives; the others contain their old data, or
zeros. Without `sync_directory`, a prefix of the creations and renames survives, and any subset of the
removals. A write can fail halfway (a full disk), and power can be lost during any call.

A failed sync writes nothing and, as on Linux, marks the sectors as clean. The next sync succeeds without
writing them, so their data can be read until a power loss, but not after it.
"""

import errno

SECTOR = 512


class PowerLost(Exception):
    """Power was lost during a call."""


class _File:
    def __init__(self):
        self.durable = b""
        self.current = bytearray()
        self.reserved = 0
        self.dirty = set()  # numbers of the sectors that the next sync writes

    def seen(self):
        return bytes(self.current) + bytes(max(0, self.reserved - len(self.current)))

    def write(self, offset, data):
        self.current[offset : offset + len(data)] = data
        self.dirty.update(range(offset // SECTOR, -(-(offset + len(data)) // SECTOR)))

    def sync(self):
        seen = self.seen()
        durable = bytearray(self.durable[: len(seen)].ljust(len(seen), b"\0"))
        for sector in self.dirty:
            durable[sector * SECTOR : (sector + 1) * SECTOR] = seen[sector * SECTOR : (sector + 1) * SECTOR]
        self.durable = bytes(durable)
        self.dirty.clear()


class LossyDisk:
    """See the module. The flags plant bugs that tests must find."""

    def __init__(self, *, reserve=True, ignore_sync=False, ignore_directory_sync=False):
        self.reserve = reserve
        self.ignore_sync = ignore_sync
        self.ignore_directory_sync = ignore_directory_sync
        self.names = {}
        self.durable_names = {}
        self.directory_changes = []
        self.calls = 0
        self.power_lost_in = None  # calls from now
        self.fails_in = None

    # The interface ------------------------------------------------------------------------
    def list(self):
        return sorted(self.names)

    def read(self, name):
        if name not in self.names:
            raise FileNotFoundError(errno.ENOENT, "No such file", name)
        return self.names[name].seen()

    def create(self, name, preallocate_bytes=0):
        self._call()
        if name in self.names:
            raise FileExistsError(errno.EEXIST, "File exists", name)
        file = _File()
        file.reserved = preallocate_bytes if self.reserve else 0
        self._change_directory(lambda names: names.__setitem__(name, file))
        return LossyFile(self, name, file)

    def view(self, name):
        return self.read(name)

    def open_append(self, name):
        file = self.names[name]
        file.current = bytearray(file.seen())
        return LossyFile(self, name, file)

    def rename(self, old, new):
        self._call()
        self._change_directory(lambda names: names.__setitem__(new, names.pop(old)))

    def remove(self, name):
        self._call()
        self._change_directory(lambda names: names.pop(name), is_removal=True)

    def sync_directory(self):
        self._call()
        if not self.ignore_directory_sync:
            self.durable_names = dict(self.names)
            self.directory_changes = []

    # Faults -------------------------------------------------------------------------------
    def after_power_loss(self, keep):
        """Returns the disk after a power loss.

        `keep()` is called for each unsynced sector and directory change, and decides whether it survives.
        """
        after = LossyDisk(
            reserve=self.reserve,
            ignore_sync=self.ignore_sync,
            ignore_directory_sync=self.ignore_directory_sync,
        )
        names = dict(self.durable_names)
        for change, is_removal in self.directory_changes:
            if keep():
                change(names)
            elif not is_removal:
                break
        for name, file in names.items():
            found = _File()
            found.durable = self._mixed(file, keep)
            found.current = bytearray(found.durable)
            after.names[name] = found
        after.durable_names = dict(after.names)
        return after

    def after_kill(self):
        """Returns the disk as the next process finds it: nothing is lost, nothing more is durable."""
        self.power_lost_in = self.fails_in = None
        return self

    @staticmethod
    def _mixed(file, keep):
        old, new = file.durable, file.seen()
        if old == new:
            return old
        length = len(new) if keep() else len(old)
        if length == len(old) and len(new) > len(old) and keep():
            length = len(old) + (len(new) - len(old)) // 2
        mixed = bytearray()
        for start in range(0, length, SECTOR):
            end = min(start + SECTOR, length)
            before = old[start:end].ljust(end - start, b"\0")
            after = new[start:end].ljust(end - start, b"\0")
            mixed += before if before == after or not keep() else after
        return bytes(mixed)

    def _change_directory(self, change, *, is_removal=False):
        change(self.names)
        self.directory_changes.append((change, is_removal))

    def _call(self):
        self.calls += 1
        if self.power_lost_in is not None:
            self.power_lost_in -= 1
            if self.power_lost_in < 0:
                raise PowerLost
        if self.fails_in is not None:
            self.fails_in -= 1
            if self.fails_in < 0:
                raise OSError(errno.ENOSPC, "No space left on device")


class LossyFile:
    """An `AppendFile` of a LossyDisk."""

    def __init__(self, disk, name, file):
        self.disk = disk
        self.name = name
        self.file = file

    def append(self, data):
        try:
            self.disk._call()
        except (OSError, PowerLost):
            self.file.write(len(self.file.current), data[: len(data) // 2])
            raise
        self.file.write(len(self.file.current), data)

    def rewrite(self, offset, data):
        self.disk._call()
        self.file.write(offset, data)

    def sync(self):
        try:
            self.disk._call()
        except OSError:
            self.file.dirty.clear()
            raise
        if not self.disk.ignore_sync:
            self.file.sync()

    def truncate(self, length):
        self.disk._call()
        del self.file.current[length:]
        self.file.reserved = 0

    def close(self):
        pass
