"""The lifecycle tester: random sequences of what operators do, on real processes and under writes.

    python -m tests.lifecycle --runs 100 --jobs 8

`plan` turns a seed into `actions`; `traffic` writes meanwhile and keeps the `model`; `checks` compares every
member with the model after each action; `visitors` try what they are forbidden.

Two actions in five are interrupted: the member concerned, the leader, all members or `etcdutl` are killed,
and the operator then finishes the action. Most seeds keep so little of the log that members often need a
snapshot.

After each action, every voter accepts a write and has every acknowledged key, lease and user, the right
member list and the same hash. A learner has every key. No member has exited without a reason or left
temporary files, and no log has a traceback or reports damage. A restore or a forced new cluster may lose only
what the member had not applied when it was copied; a rollback of a majority only what the newest log that is
left lacks, and one of a minority nothing. Every sequence ends by killing and starting all members.

While authentication is enabled, a stranger and the user who was expelled last try to get in: with a put, both
kinds of read, a watch, a compaction and a snapshot. Their calls wait at the port of every member that starts,
and go to one voter after each action. None may succeed. A member that is cut off may do only what its old
rules allow.

Each member's disk is a tmpfs, mounted under `unshare -rm`, which needs no root. Where that is not allowed, a
limit on the size of the member's files stands in for a full disk (Linux only).

The real etcd may panic on a full disk and leave temporary files. Actions that it does not promise to survive
are skipped on it: wrong and stale directories, partitions on request, and new addresses for all. So is moving
a learner, which 3.5.30 then lists as a voter (https://github.com/etcd-io/etcd/issues/21694).

`--seed 42` replays one seed, and with `--etcd` on the real etcd, which shows that the checks are fair. A
failure prints its seed, its directory, and how to repeat it. A seed fixes the actions but not the timing, so
a race may need several runs.
"""

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import SystemRandom

from tests.lifecycle.disks import namespace_command
from tests.lifecycle.plan import make_plan
from tests.lifecycle.planted import BUGS

_ROOT = Path(__file__).parents[2]


def _parse(words):
    parser = argparse.ArgumentParser("python -m tests.lifecycle", description=__doc__.partition("\n")[0])
    parser.add_argument("--seed", type=int, help="the first seed (default: a random one)")
    parser.add_argument("--runs", type=_count, default=1, help="how many consecutive seeds (default: 1)")
    parser.add_argument("--actions", type=_count, default=15, help="actions for each seed (default: 15)")
    parser.add_argument("--jobs", type=_count, default=4, help="seeds that run at once (default: 4)")
    tested = parser.add_mutually_exclusive_group()
    tested.add_argument("--etcd", action="store_true", help="test the real etcd instead of miniraft")
    tested.add_argument("--plant", choices=BUGS, help="put a bug into miniraft, to see that it is found")
    tested.add_argument("--self-heal", action="store_true", help="give the members this flag, and wipe them")
    parser.add_argument("--keep", action="store_true", help="keep the logs of seeds that pass, too")
    parser.add_argument(
        "--no-tmpfs", action="store_true", help="use directories and a file size limit as disks"
    )
    options = parser.parse_args(words)
    found = shutil.which("etcdutl", path=os.environ.get("MINIRAFT_REAL_ETCD"))
    options.etcd_directory = found and str(Path(found).absolute().parent)
    if options.etcd and not found:
        parser.error("put etcd and etcdutl 3.5 on the PATH, or set MINIRAFT_REAL_ETCD to their directory")
    if options.seed is None:
        options.seed = SystemRandom().randrange(1_000_000_000)
    options.namespace = () if options.no_tmpfs else namespace_command()
    return options


def _count(text):
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def _say(text):
    sys.stdout.write(text + "\n")  # in one piece, because threads share the output
    sys.stdout.flush()


def _run_seed(seed, options):
    """Returns the outcome that the seed's process reported."""
    plan = make_plan(seed, options.actions, options.etcd, bool(options.etcd_directory), options.self_heal)
    began = time.monotonic()
    directory = Path(tempfile.mkdtemp(prefix=f"miniraft-lifecycle-{seed}-"))
    task = {"seed": seed, "actions": options.actions, "directory": str(directory), "bug": options.plant}
    task |= {
        "etcd_directory": options.etcd_directory,
        "is_etcd": options.etcd,
        "self_heal": options.self_heal,
        "has_tmpfs": bool(options.namespace),
    }
    command = [*options.namespace, sys.executable, "-m", "tests.lifecycle.one_seed", json.dumps(task)]
    outcome = {
        "action": 0,
        "failure": "the tester's process ended early",
        "writes": 0,
        "refusals": 0,
        "cpu_seconds": 0,
    }
    settings = f"{plan.security}, {' '.join(plan.flags)}"
    lines = [f"{_clock()}   0. start {', '.join(plan.first_members)} with {settings}"]
    if options.runs == 1:
        _say(lines[0])
    environment = os.environ | {"GRPC_VERBOSITY": "NONE"}
    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=_ROOT, env=environment) as process:
        for report in map(json.loads, process.stdout):
            outcome |= report
            if number := report.get("action"):
                lines.append(f"{_clock()} {number:3}. {plan.sequence[number - 1]}")
                if options.runs == 1:
                    _say(lines[-1])
    if process.returncode == -signal.SIGINT:
        shutil.rmtree(directory, ignore_errors=True)
        raise KeyboardInterrupt
    (directory / "sequence.txt").write_text("\n".join([*lines, outcome["failure"] or "passed", ""]))
    place = f"seed {seed} ({seed - options.seed + 1} of {options.runs})"
    if outcome["failure"]:
        given = {" --etcd": options.etcd, " --no-tmpfs": options.no_tmpfs, " --self-heal": options.self_heal}
        switches = "".join(switch for switch, is_given in given.items() if is_given)
        if options.plant:
            switches += f" --plant {options.plant}"
        count = min(max(outcome["action"], 1), options.actions)
        again = f"python -m tests.lifecycle --seed {seed} --actions {count}{switches}"
        heading = f"{place} FAILED in the last of these actions (times in UTC):"
        _say(
            "\n".join(
                [heading, *lines, outcome["failure"], f"Logs and data: {directory}", f"Repeat: {again}"]
            )
        )
        return outcome
    took = f"{time.monotonic() - began:.0f} s, {outcome['cpu_seconds']:.0f} s of CPU time"
    calls = f"{outcome['writes']} writes, {outcome['refusals']} forbidden calls refused"
    logs = f"; logs: {directory}" if options.keep else ""
    _say(f"{place} passed: {calls}, {took}{logs}")
    if not options.keep:
        shutil.rmtree(directory)
    return outcome


def _clock():
    return time.strftime("%H:%M:%S", time.gmtime())


def main(words=None):
    options = _parse(words)
    seeds = range(options.seed, options.seed + options.runs)
    disks = "a tmpfs each" if options.namespace else "directories with a file size limit"
    _say(
        f"{'etcd' if options.etcd else 'miniraft'}, from seed {options.seed}; the members' disks are {disks}"
    )
    if not options.etcd_directory:
        _say("the real etcd is not installed, so in-place migrations are skipped")
    with ThreadPoolExecutor(options.jobs) as jobs:
        outcomes = list(jobs.map(lambda seed: _run_seed(seed, options), seeds))
    failed = [str(seed) for seed, outcome in zip(seeds, outcomes, strict=True) if outcome["failure"]]
    writes, seconds = (sum(outcome[name] for outcome in outcomes) for name in ("writes", "cpu_seconds"))
    failures = f"; failed: {', '.join(failed)}" if failed else ""
    _say(
        f"{len(seeds) - len(failed)} of {len(seeds)} seeds passed, with {writes} acknowledged writes and "
        f"{seconds:.0f} s of CPU time{failures}"
    )
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
