"""`snapshot save` copies a member's store to a file; `status` and `restore` read that file."""

from __future__ import annotations

import hashlib
import os
import time
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from etcdctl_py.command import Group
from etcdctl_py.command_lines import shell_word
from etcdctl_py.failure import CommandError, ExitCode, SilentExit
from etcdctl_py.flags import string, switch, unsigned
from miniraft import system
from miniraft.advice import Advice, Setting
from miniraft.client import messages as pb
from miniraft.client import rpcs
from miniraft.program import module_command

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdctl_py.cli import Invocation
    from etcdctl_py.cluster import Cluster
    from miniraft.progress import OnProgress

# The flags of `restore`, here and in etcdutl-py.
RESTORE_FLAGS = (
    string("data-dir", "directory to create (default: <name>.etcd)"),
    string("wal-dir", "directory for the log (default: within --data-dir)"),
    string("name", "name of this member", "default"),
    string("initial-cluster", "all members, as NAME=URL[,NAME=URL...]", "default=http://localhost:2380"),
    string(
        "initial-cluster-token", "makes the ids of the new cluster and its members unique", "etcd-cluster"
    ),
    string(
        "initial-advertise-peer-urls",
        "peer URLs of this member, as in --initial-cluster",
        "http://localhost:2380",
    ),
    switch("skip-hash-check", "accept a file without a hash; a member's own file may lack its last writes"),
    unsigned("bump-revision", "increase the revision by this, beyond all revisions that clients have seen"),
    switch("mark-compacted", "mark the bumped revision as compacted (goes with --bump-revision)"),
    unsigned("initial-memory-map-size", "accepted for compatibility, without effect"),
)
SNAPSHOT = Group("snapshot", "save a member's store to a file, inspect and restore it")
_HASH_BYTES = 32


@SNAPSHOT.command("save <filename>")
def save(call: Invocation) -> None:
    """Save a copy of one member's store to a file.

    The file is written as <filename>.part and renamed when it is complete. To inspect and restore it:
      etcdutl-py snapshot status <filename>
      etcdutl-py snapshot restore <filename> --data-dir <new directory>
    Only miniraft can start on that directory. For etcd, restore with its own etcdutl.

    With - as <filename>, it goes to standard output, and is complete only if the exit code is 0:
      snapshot save - | gzip > backup.db.gz
    """
    (name,) = call.take(1, "snapshot save expects one argument")
    endpoints = call.options.endpoints
    if len(endpoints) > 1:
        raise _failed(
            f"snapshot must be requested to one selected node, not multiple [{' '.join(endpoints)}]",
            Advice(
                "Each member has its own store: give only the one to copy",
                Setting("--endpoints", " in {0}, as in {0}="),
                shell_word(endpoints[0]),
            ),
        )
    if name == "-":
        _save_to_output(call)
        return
    target = Path(name)
    if target.exists() and not target.is_file():  # a device would be replaced by the snapshot
        raise _failed(f"{target} is not a regular file", "Give the name of a file, or - for standard output.")
    partial = target.with_name(target.name + ".part")
    with downloaded(call, call.cluster, partial):
        system.replace_durably(partial, target)
    call.console.line(f"Snapshot saved at {target}")


@contextmanager
def downloaded(call: Invocation, member: Cluster, partial: Path) -> Iterator[None]:
    """Saves a member's snapshot in a file, which is removed unless the body renames it."""
    try:
        file = _create(partial)
    except OSError as error:
        raise _failed(f"could not open {partial} (open {partial}: {_problem(error)})") from None
    try:
        with file, call.console.progress("Saving") as progress:
            _save(_answers(call, member), file, progress)
        yield
    except OSError as error:
        raise _failed(
            f"could not write {partial}: {_problem(error)}", "Free space there, or save to another disk."
        ) from None
    finally:
        partial.unlink(missing_ok=True)


def _save_to_output(call: Invocation) -> None:
    console = call.console
    if console.stdout.isatty():
        raise _failed("standard output is a terminal", "Redirect it: snapshot save - > backup.db")
    with console.progress("Saving") as progress:
        _save(_answers(call, call.cluster), console.stdout, progress)
    console.error_line("Snapshot written to standard output")


def _problem(error: OSError) -> str:
    return (error.strerror or str(error)).lower()


def _create(path: Path) -> BinaryIO:
    """Creates a file that only its owner can read, because a snapshot has every secret of the store."""
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb")


def _answers(call: Invocation, cluster: Cluster) -> Iterator[pb.SnapshotResponse]:
    """Yields the chunks of a snapshot. It may take long, so the default --command-timeout does not apply."""
    limit_seconds = call.options["command-timeout"] if "command-timeout" in call.options.given else None
    deadline = None if limit_seconds is None else time.monotonic() + limit_seconds

    def chunks() -> Iterator[pb.SnapshotResponse]:
        client = cluster.client.within(call.options.start_timeout_seconds, wait_for_ready=False)
        try:
            with cluster.explaining(), client.stream(rpcs.SNAPSHOT, pb.SnapshotRequest()) as stream:
                while chunk := stream.next(None if deadline is None else deadline - time.monotonic()):
                    yield chunk
        except TimeoutError:
            text = f"the snapshot was not complete within {limit_seconds:g}s"
            raise _failed(text, Advice("Increase ", Setting("--command-timeout"), ".")) from None
        except CommandError as error:
            error.code = ExitCode.INTERRUPTED
            raise

    return chunks()


def _save(answers: Iterator[pb.SnapshotResponse], file: BinaryIO, progress: OnProgress) -> None:
    """Writes the chunks, and checks the last 32 bytes, which are the SHA-256 of everything before them."""
    digest = hashlib.sha256()
    tail = b""
    size_bytes = 0
    for answer in answers:
        blob = answer.blob
        file.write(blob)
        size_bytes += len(blob)
        progress(size_bytes, size_bytes + answer.remaining_bytes)
        tail += blob
        digest.update(tail[:-_HASH_BYTES])
        tail = tail[-_HASH_BYTES:]
    file.flush()
    if size_bytes % 512 != _HASH_BYTES:
        raise _failed(
            f"sha256 checksum not found [bytes: {size_bytes}]", "The copy is incomplete: try again."
        )
    if digest.digest() != tail:
        raise _failed("the snapshot does not match its sha256 checksum", "The copy is damaged: try again.")


def _failed(message: str, *notes: str) -> CommandError:
    return CommandError(message, ExitCode.INTERRUPTED, notes)


# Commands on the file ----------------------------------------------------------------------
# etcdctl has these until 3.5, marked as deprecated. Courses and scripts still use them.
@SNAPSHOT.command("status <filename>")
def status(call: Invocation) -> None:
    """[deprecated] show the hash, revision, keys and size of a snapshot.

    Reads only the file, not a server. --write-out may be simple, json, fields or table.

    The same as: etcdutl-py snapshot status <filename>
    """
    call.take(1, "snapshot status requires exactly one argument")
    run_etcdutl(call, "snapshot status", [f"--write-out={call.options['write-out']}"])


@SNAPSHOT.command("restore <filename> [options]", *RESTORE_FLAGS)
def restore(call: Invocation) -> None:
    """[deprecated] create a data directory from a snapshot.

    It is for a member of a new cluster, which has all data up to the snapshot. The directory is created on
    this machine and must not exist. For several members, restore the same file once for each, with the
    same --initial-cluster:
      snapshot restore backup.db --data-dir /var/lib/etcd-from-backup

    The same as: etcdutl-py snapshot restore <filename> [options]
    """
    call.take(1, "snapshot restore requires exactly one argument")
    given = [flag.long for flag in call.context.command.flags if flag.long in call.given]
    run_etcdutl(call, "snapshot restore", [f"--{name}={_text_of(call.flags[name])}" for name in given])


def _text_of(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def run_etcdutl(call: Invocation, path: str, flags: list[str]) -> None:
    """Runs a command of etcdutl-py as a child process, and exits with its exit code."""
    call.console.error_line(f"Deprecated: Use `etcdutl {path}` or `etcdutl-py {path}` instead.\n")
    code = call.console.run(
        module_command("miniraft.migrate.etcdutl", *path.split(), *flags, "--", *call.arguments), {}
    )
    if code < 0:
        raise CommandError(f"etcdutl-py was ended by signal {-code}")
    if code:
        raise SilentExit(code)
