"""Restores a backup as the directory `data` of a volume. Safe to interrupt and to repeat.

Arguments: the volume; a snapshot or a directory of backups, as a path or in S3; flags for `etcdutl-py`.
It imports nothing of miniraft, so that it works with the image of any release.
"""

import fcntl
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from operator import itemgetter
from pathlib import Path

BACKUP = re.compile(r"etcd-(?P<cluster>[0-9a-f]{16})-(?P<time>\d{8}T\d{6}\.\d{6}Z)-rev(?P<revision>\d+)\.db")
RECORD, FINGERPRINT = "restored-from", "restored-files"  # in the data directory
HASH_BYTES = 32  # at the end of a snapshot


class Directory:
    """Backups on a volume."""

    def is_file(self, place: str) -> bool:
        """Whether `place` is not a directory. True if it is missing, too: etcdutl-py then reports that."""
        return not Path(place).is_dir()

    def names(self, place: str) -> list[str]:
        """Returns the names in a directory."""
        return [entry.name for entry in Path(place).iterdir()]

    def fetch(self, location: str) -> Path:
        """Returns the path of a local file with the backup at `location`."""
        return Path(location)


class Bucket(Directory):
    """Backups in S3."""

    def __init__(self, scratch: Path) -> None:
        import boto3

        self._download = scratch / "downloaded.db"
        with self._explaining("connect to S3"):
            session = boto3.Session()
            region = session.region_name or os.environ.get("AWS_REGION") or None  # as in `miniraft backup`
            self._s3 = session.client("s3", region_name=region)

    def is_file(self, place: str) -> bool:
        """Whether a URL names an object.

        It does not list the bucket, which the user may not be allowed to.
        """
        from botocore.exceptions import ClientError

        bucket, key = self._split(place)
        if not key or key.endswith("/"):
            return False
        with self._explaining(f"reach {place}"):
            try:
                return bool(self._s3.head_object(Bucket=bucket, Key=key)["ContentLength"])
            except ClientError:
                return False

    def names(self, place: str) -> list[str]:
        """See Directory."""
        bucket, directory = self._split(place.rstrip("/") + "/")
        with self._explaining(f"list {place}"):
            pages = self._s3.get_paginator("list_objects_v2").paginate(
                Bucket=bucket, Prefix=f"{directory}etcd-"
            )
            return [
                item["Key"].removeprefix(directory) for page in pages for item in page.get("Contents", ())
            ]

    def fetch(self, location: str) -> Path:
        """See Directory."""
        self._download.unlink(missing_ok=True)
        with self._explaining(f"download {location}"):
            self._s3.download_file(*self._split(location), str(self._download))
        return self._download

    def _split(self, url: str) -> tuple[str, str]:
        bucket, _, key = url.removeprefix("s3://").partition("/")
        return bucket, key

    @contextmanager
    def _explaining(self, action: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # boto3's errors have no common class
            if isinstance(error, OSError) and error.errno:  # of the local disk, which `main` explains
                raise
            # botocore follows redirects until the stack is full, and its HTTP client may wrap that error.
            is_endless = isinstance(error, RecursionError) or isinstance(error.__context__, RecursionError)
            cause = "the server keeps redirecting" if is_endless else error
            sys.exit(
                f"Could not {action}: {cause}\nCheck restore.s3.url. restore.s3.secret needs "
                "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and, for a server other than Amazon's, "
                "AWS_ENDPOINT_URL; AWS_DEFAULT_REGION there sets the region. restore.s3.caSecret has a "
                "private CA."
            )


def is_intact(file: Path) -> bool:
    """Whether a snapshot has the checksum that it ends with."""
    digest, left_bytes = hashlib.sha256(), file.stat().st_size - HASH_BYTES
    with file.open("rb") as opened:
        while left_bytes > 0 and (chunk := opened.read(min(left_bytes, 1 << 20))):
            digest.update(chunk)
            left_bytes -= len(chunk)
        return opened.read() == digest.digest()


def check_newest_is_meant(found: list[re.Match[str]], place: str) -> None:
    """Exits unless the backups, which are in order of time, belong to one history."""
    newest = {match["cluster"]: match[0] for match in found}
    if len(newest) > 1:
        problem = (
            f"Nothing was restored, because {place} has backups of {len(newest)} clusters. Name the backup "
            "that you want in restore.file. These are the newest of each cluster:"
        )
        sys.exit("\n  ".join([problem, *newest.values()]))
    before_falls = [old[0] for old, new in pairwise(found) if int(new["revision"]) < int(old["revision"])]
    if before_falls:
        problem = (
            f"Nothing was restored, because the revision of the backups in {place} has gone back, as it does "
            "when a cluster starts empty. Name the backup that you want in restore.file:"
        )
        choices = [f"{name} (the last one before the revision went back)" for name in before_falls]
        sys.exit("\n  ".join([problem, *choices, f"{found[-1][0]} (the newest)"]))


def check_none_is_marked(found: list[re.Match[str]], names: list[str], place: str) -> None:
    """Exits if `miniraft backup` has marked an earlier backup, whose data the newest one may lack."""
    meanings = {
        ".keep": "the last one before a possible loss",
        ".unsure.keep": "the next backup could not tell whether the cluster still had its data",
    }
    choices = [
        f"{match[0]} ({meaning})"
        for match in found[:-1]
        for ending, meaning in meanings.items()
        if match[0] + ending in names
    ]
    if choices:
        problem = (
            f"Nothing was restored, because the newest backup in {place} may lack the data of an earlier "
            "one. Name the backup that you want in restore.file:"
        )
        sys.exit("\n  ".join([problem, *choices, f"{found[-1][0]} (the newest)"]))


def choose(source: Directory, place: str, restored: str) -> tuple[str, Path | None, list[str]]:
    """Chooses the backup to restore: `place` if it is a file, or else the newest intact one in it.

    Returns its location, a local file (None if it is the one `restored` already), and warnings.
    """
    if source.is_file(place):
        return place, None if place == restored else source.fetch(place), []
    names = source.names(place)
    found = sorted(filter(None, map(BACKUP.fullmatch, names)), key=itemgetter("time"))
    check_newest_is_meant(found, place)
    check_none_is_marked(found, names, place)
    warnings = []
    while found:
        newest = found.pop()
        location = f"{place.rstrip('/')}/{newest[0]}"
        file = None if location == restored else source.fetch(location)
        if file is not None and not is_intact(file):
            warnings.append(f"Warning: {location} is damaged, and was left out.")
            continue
        return location, file, warnings
    problem = (
        f"Found no intact backup in {place}. Name the directory that the backup job has written to, as in "
        "backup.s3.url or backup.claim; for another snapshot, give its name in restore.file."
    )
    sys.exit("\n".join([*warnings, problem]))


def fingerprint(data: Path) -> str:
    """Returns the names, sizes and times of a data directory's files.

    They change once a member runs on it.
    """
    files = {str(file.relative_to(data)): file.stat() for file in data.glob("member*/**/*") if file.is_file()}
    return repr(sorted((name, stat.st_size, stat.st_mtime_ns) for name, stat in files.items()))


def earlier_restore(data: Path) -> str:
    """Returns the backup that an earlier attempt has restored, if any. Exits if there is other data."""
    if not any(entry.is_dir() for entry in data.glob("*")):
        return ""
    if (data / FINGERPRINT).exists() and (data / FINGERPRINT).read_text() == fingerprint(data):
        return (data / RECORD).read_text().splitlines()[-1]
    sys.exit(
        "The first member's volume has data, and a restore never replaces data. To go on with that data, "
        "leave out the values of restore. To restore, use another name, or delete this job and then that "
        "volume's claim."
    )


def restore(volume: Path, place: str, flags: list[str], scratch: Path) -> None:
    """Restores the chosen backup as `volume`/data.

    The directory appears atomically, together with a record of the backup that it came from.
    """
    data, new, old = volume / "data", volume / "restoring", volume / "replaced"
    source = Bucket(scratch) if place.startswith("s3://") else Directory()
    location, file, warnings = choose(source, place, earlier_restore(data))
    print(*warnings, f"Restoring {location}", sep="\n", flush=True)
    if file is None:
        print("An earlier attempt has completed that.")
        return
    for leftover in (new, old):
        shutil.rmtree(leftover, ignore_errors=True)
    command = ["etcdutl-py", "snapshot", "restore", str(file), f"--data-dir={new}", *flags]
    done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode < 0:
        sys.exit("etcdutl-py was killed. If it lacked memory, raise the limit in jobs.resources.")
    if done.returncode:
        sys.exit(done.stderr)
    print(*(line for line in done.stderr.splitlines() if "alarm" in line), "Restored.", sep="\n")
    (new / RECORD).write_text("\n".join([*warnings, location, ""]))
    (new / FINGERPRINT).write_text(fingerprint(new))
    for path in (new / RECORD, new / FINGERPRINT, new):
        sync(path)
    earlier_restore(data)  # a member may have started meanwhile
    if data.exists():
        data.rename(old)
    new.rename(data)
    sync(volume)
    shutil.rmtree(old, ignore_errors=True)


def sync(path: Path) -> None:
    """Makes a file, or the names in a directory, durable."""
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def main(volume: str, place: str, *flags: str) -> None:
    """Restores under a lock on the volume, because the pod of an earlier attempt may still be stopping."""
    try:
        with Path(volume, "restore.lock").open("w") as lock, tempfile.TemporaryDirectory() as scratch:
            fcntl.flock(lock, fcntl.LOCK_EX)
            restore(Path(volume), place, list(flags), Path(scratch))
    except OSError as error:
        sys.exit(f"Could not restore: {error}. Check the volumes' free space, and podSecurityContext.")


if __name__ == "__main__":
    main(*sys.argv[1:])
