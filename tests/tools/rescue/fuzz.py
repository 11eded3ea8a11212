"""Changes random bytes in real data directories, and reads them: no traceback, no hang, bounded memory.

    python -m tests.tools.rescue.fuzz --seconds 600

The readers are those of `rescue`, `open` and migration. In a third of the runs the checksums of etcd's log
are made right again, so that the damage reaches what decodes its entries.
"""

import argparse
import faulthandler
import resource
import shutil
import struct
import sys
import tempfile
import time
from contextlib import closing, suppress
from itertools import count, takewhile
from pathlib import Path
from random import Random

from google_crc32c import extend

from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.etcd_files import FilesError
from miniraft.etcd_files.log.entries import ApplySettings
from miniraft.pb import etcd_files_pb2 as etcd
from miniraft.storage.log.recovery import end_of_nonzero
from miniraft.tools.migrate.in_place import MigrationError
from miniraft.tools.migrate.in_place.directory import migrate_in_place
from miniraft.tools.open.opening import OpenRequest, fill
from miniraft.tools.rescue import RescueError
from tests.support.environment import clean_environment
from tests.support.member_processes import Processes
from tests.tools.rescue.ageing import age
from tests.tools.rescue.operating import rescued

_MEMORY_BYTES, _HANG_SECONDS = 2 << 30, 120
_NUMBERS = [b"\0", b"\1", b"\2", b"\x7f", b"\x80", b"\xff", b"\xff" * 4, b"\xff" * 8, bytes(8)]


def mutated(data, random):
    """Aims at the beginnings of pages, where their structure is."""
    data = bytearray(data)
    written = end_of_nonzero(data, 0)
    for _ in range(random.choice([1, 3, 20, 200]) if written else 0):
        offset = random.randrange(written)
        offset = random.choice([offset, offset - offset % 4096 + random.randrange(96)])
        elsewhere = random.randrange(written)
        choices = [random.choice(_NUMBERS), random.randbytes(random.randint(1, 8)), data[elsewhere:][:16]]
        new = random.choice(choices)
        data[offset : offset + len(new)] = new
    return bytes(data)


def with_other_records(data, random):
    """Changes the contents of some records in a segment of etcd, and keeps its framing valid."""
    frames, offset, crc, share = [], 0, None, random.choice([0.002, 0.02])
    while length := int.from_bytes(data[offset : offset + 7], "little"):
        record = etcd.Record.FromString(data[offset + 8 : offset + 8 + length])
        offset += 8 + length + -length % 8
        if record.data and random.random() < share:
            at = random.randrange(min(len(record.data), 70))
            record.data = record.data[:at] + random.randbytes(1) + record.data[at + 1 :]
        record.crc = crc = extend(record.crc if crc is None else crc, record.data)
        encoded = record.SerializeToString()
        padding = -len(encoded) % 8
        frames += [
            struct.pack("<Q", len(encoded) | (padding and 0x80 + padding) << 56),
            encoded,
            bytes(padding),
        ]
    return b"".join(frames) + bytes(4096)


def fuzz(directories, scratch, seeds):
    """Returns how often `rescue` has found damage."""
    originals = [
        {
            file.relative_to(root): (data := file.read_bytes())[: end_of_nonzero(data, 0) + 8192]
            for file in root.glob("member/**/*")
            if file.is_file() and file.suffix != ".tmp"
        }
        for root in directories
    ]
    found = 0
    for seed in seeds:
        random, directory = Random(seed), scratch / str(seed)
        files, data = dict(random.choice(originals)), directory / "data"
        is_etcds = Path("member/format") not in files
        name = random.choice(
            [name for name in sorted(files) if name.name == "db" or name.suffix == ".wal"] * 9 + sorted(files)
        )
        is_reframed = is_etcds and name.suffix == ".wal" and random.random() < 0.7
        files[name] = (with_other_records if is_reframed else mutated)(files[name], random)
        for name, content in files.items():
            (data / name).parent.mkdir(parents=True, exist_ok=True)
            (data / name).write_bytes(content)
        with suppress(RescueError):
            report = rescued(data, "--scratch-dir", directory, "--output", directory / "out.db")[1]
            found += bool(report["directories"][0]["findings"])
        with suppress(FilesError), closing(LmdbStore(directory / "store", unsafe_no_fsync=True)) as store:
            fill(store, random.choice([OpenRequest(data), OpenRequest(None, data)]), directory)
        if is_etcds:
            with suppress(MigrationError):
                migrate_in_place(data, None, ApplySettings(bcrypt_cost=4))
        shutil.rmtree(directory)
    return found


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--seed", type=int, default=0, help="of the first run")
    arguments = parser.parse_args()
    scratch, directories = Path(tempfile.mkdtemp(prefix="fuzz-")), []
    for system in ("3.5", "3.4", "miniraft"):
        (scratch / system).mkdir()
        with Processes(scratch / system) as processes:
            directories.append(age(processes, system, 0, log="whole", steps=310).members[0].data)
    print(f"the files of a failed run stay in {scratch}", flush=True)
    resource.setrlimit(resource.RLIMIT_DATA, (_MEMORY_BYTES, _MEMORY_BYTES))
    end, runs = time.monotonic() + arguments.seconds, []

    def seeds():
        for seed in takewhile(lambda _: time.monotonic() < end, count(arguments.seed)):
            faulthandler.dump_traceback_later(_HANG_SECONDS, exit=True)
            runs.append(seed)
            yield seed

    found = fuzz(directories, scratch, seeds())
    shutil.rmtree(scratch)
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10
    print(
        f"{len(runs)} runs passed, with damage found in {found}; "
        f"{time.process_time():.0f} s of CPU time, and {peak} MiB of memory"
    )


if __name__ == "__main__":
    clean_environment()
    sys.exit(main())
