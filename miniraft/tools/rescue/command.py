"""The command line of `miniraft rescue`."""

from __future__ import annotations

import gc
import os
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

import click

from miniraft.common.loss import Loss, Observed, declare
from miniraft.common.program import run_command
from miniraft.common.progress import Progress, saying_if_stopped
from miniraft.common.redaction import without_logins
from miniraft.common.stopping import cleaning_up_before_stopping
from miniraft.common.terminal import printable
from miniraft.etcd_files import FilesError
from miniraft.tools.replay.command_line import explain, release_of, scratch_option
from miniraft.tools.rescue import RescueError

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from miniraft.etcd_files.versions import Release
    from miniraft.member.membership.member_list import MemberInfo
    from miniraft.tools.rescue.building import Outcome
    from miniraft.tools.rescue.evidence import Evidence

_PROBE_TIMEOUT_SECONDS = 3.0
_PATH = click.Path(path_type=Path, readable=False)


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("paths", metavar="DIRECTORY...", nargs=-1, required=True, type=_PATH)
@click.option(
    "--output", "-o", metavar="FILE", type=_PATH, help="Write a snapshot, for etcdutl or etcdutl-py."
)
@click.option(
    "--backup",
    metavar="FILE",
    multiple=True,
    type=_PATH,
    help="A snapshot of the same cluster, or a directory of them, to fill gaps from. May be repeated.",
)
@click.option(
    "--lost",
    metavar="NAME,...",
    multiple=True,
    help="The members that can never start on their data again, or 'all'. If they are a majority and none "
    "may be running, print the commands that restore the cluster.",
)
@click.option(
    "--initial-cluster",
    metavar="NAME=URL,...",
    default="",
    help="The members for which the commands are printed, if their addresses or number are to change.",
)
@click.option(
    "--write-out", "-w", type=click.Choice(["simple", "json"]), default="simple", help="The format."
)
@scratch_option
@click.option(
    "--etcd-version",
    metavar="3.Y.Z",
    help="The etcd that wrote the log. Asked for only if its releases would apply an entry differently.",
)
@click.option(
    "--before-restore",
    metavar="SEEN",
    help="Save nothing; only check that it is safe to restore over DIRECTORY. Exit with 1 if a member runs "
    "on it, or if it may have data that the rescued snapshot (--backup) lacks. You need not type this: the "
    "restore commands that rescue prints include it, with a SEEN that identifies the directories it read.",
)
def command(
    *,
    paths: Sequence[Path],
    output: Path | None,
    backup: Sequence[Path],
    lost: Sequence[str],
    initial_cluster: str,
    write_out: str,
    scratch_dir: Path | None,
    etcd_version: str | None,
    before_restore: str | None,
) -> int:
    """Say why a member does not start, and save what is left in its files.

    Each DIRECTORY is a data directory of etcd or of miniraft, a part of one, or an archive. Name those of all
    members that you have. Nothing in them is changed, and no member needs to run. The tests cover etcd 3.4
    and 3.5; files of 3.6 and 3.7 are accepted too.

    Exit code: 0 if the result is complete, 3 if it may be incomplete, 1 if nothing was saved. A complete
    result needs the logs of two of three members, or three of five.
    """
    from miniraft.cli.keys.selection import to_json
    from miniraft.etcd_files.packed import scratch_directory
    from miniraft.tools.rescue import advice, report

    if before_restore is not None and output:
        raise click.UsageError("--before-restore only checks, and writes no --output")
    new_cluster = _members(initial_cluster)
    release = None if etcd_version is None else release_of(etcd_version)
    scratch_dir = scratch_dir or scratch_directory()
    try:
        _check_places(paths, output, scratch_dir)
        if before_restore is not None:
            _check(paths, backup, before_restore, scratch_dir)
            click.echo("This directory is not in use, and has nothing that the snapshot was made without.")
            return 0
        outcome = run(paths, backup, output, scratch_dir, release)
    except OSError as error:
        raise RescueError(explain(error, scratch_dir)) from error
    steps = advice.steps(outcome, output, new_cluster, _declared(",".join(lost), outcome))
    if write_out == "json":
        click.echo(to_json(report.fields(outcome, output, steps)))
    else:
        click.echo("\n".join(map(printable, report.lines(outcome, output, steps))))
    return outcome.is_complete.value


def _declared(lost: str, outcome: Outcome) -> Loss:
    """Returns the loss that --lost declares, after probing the members.

    Without the flag, nothing is probed.
    """
    if not lost:
        return Loss()
    from miniraft.cli.liveness import look_for_member
    from miniraft.cli.parallel import in_parallel
    from miniraft.tools.rescue.judging.roster import label

    locked = {directory.id: directory.name for directory in outcome.evidence.members if directory.is_in_use}

    def observe(member: MemberInfo) -> Observed:
        is_voter = not member.is_learner
        if member.id in locked:
            return Observed(member.id, label(member), is_voter, f"it has locked {locked[member.id]}")
        # A further client URL may be a load balancer's.
        probed = look_for_member(member.client_urls[:1], member.peer_urls, _PROBE_TIMEOUT_SECONDS)
        return Observed(
            member.id,
            label(member),
            is_voter,
            probed.sign_of_life,
            probed=probed,
            has_joined=bool(member.name),
        )

    return declare(lost, in_parallel(observe, outcome.roster.members))


@contextmanager
def _reading(
    paths: Sequence[Path], backups: Sequence[Path], scratch: Path, bar: Progress
) -> Iterator[Evidence]:
    from miniraft.etcd_files.snapshot.contents import SnapshotError
    from miniraft.tools.rescue.reading.gathering import gathered

    try:
        with gathered(paths, backups, scratch, bar) as evidence:
            yield evidence
    except SnapshotError as error:
        raise RescueError(". ".join(filter(None, (error.message, error.remedy)))) from error
    except FilesError as error:
        raise RescueError(str(error)) from error


def run(
    paths: Sequence[Path],
    backups: Sequence[Path],
    output: Path | None,
    scratch_dir: Path,
    release: Release | None,
) -> Outcome:
    """Rescues what the files hold, and writes it to `output` as a snapshot, if one is named.

    Blocks. Raises RescueError, OSError. `release` is the etcd that wrote the logs, if known.
    """
    from miniraft.etcd_files.snapshot.export import write_snapshot
    from miniraft.etcd_files.snapshot.store_contents import StoreContents
    from miniraft.tools.rescue.building import rescue

    with (
        saying_if_stopped("No snapshot was saved."),
        TemporaryDirectory(prefix="miniraft-rescue-", dir=scratch_dir) as scratch,
        Progress(has_bar=True) as bar,
    ):
        with _reading(paths, backups, Path(scratch), bar) as evidence:
            outcome = rescue(evidence, Path(scratch), release, bar)
        if outcome.saved and output:
            with closing(StoreContents(outcome.saved.store_file)) as contents:
                try:
                    write_snapshot(contents, output, bar.stage("writing", 1))
                except OSError as error:
                    raise RescueError(
                        f"cannot write {output}: {error.strerror}. Name another --output"
                    ) from error
    return outcome


def _check(paths: Sequence[Path], snapshots: Sequence[Path], seen_text: str, scratch_dir: Path) -> None:
    """Carries out --before-restore: raises RescueError unless a restore may replace the directories.

    `seen_text` is the flag's value, which says what the rescued snapshot was made from.
    """
    from miniraft.tools.rescue.judging.replacing import Seen, objection

    try:
        seen = Seen.parse(seen_text)
    except ValueError:
        raise click.UsageError(
            "--before-restore: copy its value from the report of 'miniraft rescue'"
        ) from None
    if missing := next((path for path in paths if not path.is_dir()), None):
        raise RescueError(
            f"there is no directory {missing.absolute()}: change into the member's data directory"
        )
    with (
        TemporaryDirectory(prefix="miniraft-rescue-", dir=scratch_dir) as scratch,
        Progress(has_bar=True) as bar,
        _reading(paths, snapshots, Path(scratch), bar) as evidence,
    ):
        snapshot = next((state for backup in evidence.backups for state in backup.states[:1]), None)
        if snapshots and not (snapshot and snapshot.has_checksums):
            raise RescueError(f"{snapshots[0]} is damaged, or is no snapshot: copy it again")
        for member in evidence.members:
            if reason := objection(member, seen, snapshot):
                raise RescueError(f"{Path(member.name).absolute()} {reason}. Nothing was changed")


def _members(text: str) -> Mapping[str, Sequence[str]]:
    from miniraft.common.urls import parse_url

    members: dict[str, list[str]] = {}
    for part in filter(None, without_logins(text).split(",")):
        name, _, url = part.partition("=")
        if not (name and url):
            raise click.UsageError(f"--initial-cluster: {part!r} is not NAME=PEER-URL")
        try:
            members.setdefault(name, []).append(parse_url(url).text)
        except ValueError as error:
            raise click.UsageError(f"--initial-cluster: {part!r} is not NAME=PEER-URL: {error}") from None
    return members


def _check_places(paths: Sequence[Path], output: Path | None, scratch_dir: Path) -> None:
    """Raises RescueError if `output` exists or is not writable, or if anything would be written to an input.

    A write to a damaged directory could overwrite what is left in it.
    """
    from miniraft.etcd_files.directory import is_data_directory

    for path in paths:
        is_data = is_data_directory(path)
        for flag, place in (("--output", output), ("--scratch-dir", scratch_dir)):
            if is_data and place and place.resolve().is_relative_to(path.resolve()):
                raise RescueError(f"{place} is inside {path}, which is never changed: name another {flag}")
    if output and os.path.lexists(output):
        raise RescueError(f"{output} exists, and is never overwritten: name another --output")
    if output and not os.access(output.absolute().parent, os.W_OK | os.X_OK):
        raise RescueError(f"cannot write to the directory of {output}: name another --output")


def main(words: Sequence[str]) -> int:
    """Runs the command; returns the exit code."""
    os.umask(0o077)
    gc.set_threshold(100_000)  # rare collections: a replay creates no cycles
    with cleaning_up_before_stopping():
        return run_command(command, "miniraft rescue", words, RescueError)
