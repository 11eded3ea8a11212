"""The commands as tasks: etcdctl-py and etcdutl-py beside etcd's own programs, and miniraft's tools."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from functools import partial
from typing import TYPE_CHECKING

from benchmarks.cliffs.api_features import SCRATCH, write_scratch
from benchmarks.cliffs.keyspace import MAX_OPERATIONS
from benchmarks.cliffs.tasks import Task
from benchmarks.clusters import spawn
from benchmarks.environment import find_etcd
from benchmarks.loads import LoadError
from miniraft.common.judgement import Judgement

if TYPE_CHECKING:
    from pathlib import Path

    from benchmarks.cliffs.tasks import Target

_MODULES = {
    "etcdctl-py": "etcdctl_py",
    "etcdutl-py": "miniraft.tools.migrate.etcdutl",
    "miniraft": "miniraft",
}
_TRANSACTION = "\n" + "".join(f"put /scratch/{number} value\n" for number in range(MAX_OPERATIONS)) + "\n\n"
_DOCTOR_HAS_FINDINGS = 1  # its exit status

# Words in braces stand for what `_words` fills in.
_READS = (
    "etcdctl-py get {last}",
    "etcdctl-py get {prefix} --prefix",
    "etcdctl-py get {prefix} --prefix --keys-only",
    "etcdctl-py get {prefix} --prefix -w json",
    "etcdctl-py get {prefix} --prefix -w fields",
    "etcdctl-py get {prefix} --prefix --hex",
    "etcdctl-py lease list",
    "etcdctl-py member list",
    "etcdctl-py endpoint status -w table",
    "etcdctl-py endpoint hashkv",
    "etcdctl-py snapshot save {output}",
    "miniraft ls {prefix}",
    "miniraft du --exact",
    "miniraft history {prefix} --prefix",
    "miniraft history {prefix} --prefix --diff",
    "miniraft revert {prefix} --prefix --to-rev {old} --dry-run",
    "miniraft backup {output}",
    "miniraft doctor --sample 0.1s",
    "miniraft rescue {data} --output {output}",
)
_OF_A_SNAPSHOT = (
    "etcdutl-py snapshot status {snapshot}",
    "etcdutl-py snapshot restore {snapshot} --data-dir {output}",
)
_WATCHES = (
    "etcdctl-py watch {prefix} --prefix --rev 1",
    "etcdctl-py watch {prefix} --prefix --rev 1 -w json",
)


def _words(line: str, target: Target) -> list[str]:
    """Returns the command for a line of the tables. For etcd, its own programs take the place of ours."""
    directory, folder = target.cluster.directory, target.folder
    name, *words = line.split()
    places = {
        "prefix": folder.prefix.decode(),
        "last": folder.key(folder.keys - 1).decode(),
        "scratch": SCRATCH.decode(),
        "old": target.revisions.old,
        "data": directory / "m0",
        "output": _output(target),
        "snapshot": directory / "snapshot.db",
        "log": directory / "etcd.log",
    }
    etcd = find_etcd()
    if etcd is not None and target.is_etcd:
        program = [str(etcd.with_name(name.removesuffix("-py")))]
    else:
        *python, _member_module = target.cluster.command  # with --against, it finds that commit's code
        program = [*python, _MODULES[name]]
    # Set for every command, so that none can reach a cluster that the user's environment names.
    variables = [f"--unset={variable}" for variable in os.environ if variable.startswith("ETCDCTL_")]
    variables.append("--unset=PYTHONUNBUFFERED")  # it would make each line of output a system call
    variables += [f"ETCDCTL_ENDPOINTS=127.0.0.1:{target.port}", "ETCDCTL_COMMAND_TIMEOUT=120s"]
    return ["env", *variables, *program, *(word.format(**places) for word in words)]


def _output(target: Target) -> Path:
    return target.cluster.directory / "output" / "result"


def _clear_output(target: Target) -> None:
    shutil.rmtree(_output(target).parent, ignore_errors=True)
    _output(target).parent.mkdir()


def _run(line: str, target: Target, text: str = "") -> None:
    """Runs a command to its end, with `text` as its input. Raises LoadError."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
    with spawn(_words(line, target), **pipes) as process:
        _, errors = process.communicate(text)
    is_diagnosis = "doctor" in line and process.returncode == _DOCTOR_HAS_FINDINGS and not errors
    # The files of a member that runs never give a complete rescue, and a log may leave its state open.
    is_doubt = process.returncode == Judgement.CANNOT_TELL.value and ("rescue" in line or "doctor" in line)
    if process.returncode and not (is_diagnosis or is_doubt):
        raise LoadError(f"{line} ended with {process.returncode} for {target.cluster.name}:\n{errors}")


def _run_until(line: str, word: str, count: int, target: Target) -> None:
    """Runs a command that does not end by itself, until it has printed `word` so often. Raises LoadError."""
    with spawn(_words(line, target), stdout=subprocess.PIPE) as process:
        try:
            for printed in process.stdout or ():
                count -= printed.count(word)
                if count <= 0:
                    return
        finally:
            process.terminate()
            process.communicate()
    raise LoadError(f"{line} ended early for {target.cluster.name}")


def _watch(line: str, target: Target) -> None:
    in_each_event = '"kv"' if "json" in line else target.folder.prefix.decode()
    _run_until(line, in_each_event, target.folder.keys, target)


def _save_snapshot(target: Target) -> None:
    _clear_output(target)
    if not (target.cluster.directory / "snapshot.db").exists():
        _run("etcdctl-py snapshot save {snapshot}", target)


def _write_log(target: Target) -> None:
    """Writes a log in which etcd warns of a slow get of each key. Their names differ in letters too."""
    letters = str.maketrans("0123456789", "bcdfghjklm")
    with (target.cluster.directory / "etcd.log").open("w") as log:
        for number in range(target.folder.keys):
            warning = {
                "level": "warn",
                "ts": "2025-01-01T00:00:00.000000Z",
                "caller": "etcdserver/util.go:170",
                "msg": "apply request took too long",
                "took": "123.4ms",
                "request": f'key:"/registry/pods/shop/web-{str(number).translate(letters)}" ',
            }
            print(json.dumps(warning), file=log)


def command_tasks() -> list[Task]:
    """Returns a task for each command."""
    opening = "miniraft open {snapshot} --listen-client-urls http://127.0.0.1:0"
    diagnosis = "miniraft doctor --from-log {log}"
    transaction, deletion = "etcdctl-py txn", "etcdctl-py del {scratch} --prefix --prev-kv"
    rows = [
        *((line, partial(_run, line), _clear_output if "{output}" in line else None) for line in _READS),
        *((line, partial(_run, line), _save_snapshot) for line in _OF_A_SNAPSHOT),
        *((line, partial(_watch, line), None) for line in _WATCHES),
        (opening, partial(_run_until, opening, "\n", 1), _save_snapshot),
        (diagnosis, partial(_run, diagnosis), _write_log),
        (transaction, partial(_run, transaction, text=_TRANSACTION), None),
        (deletion, partial(_run, deletion), write_scratch),
    ]
    return [
        Task(
            line,
            run,
            prepare,
            writes=line in (transaction, deletion),
            counts_caller=True,
            is_in_etcd=not line.startswith("miniraft"),
        )
        for line, run, prepare in rows
    ]
