"""Records the test data of a format, by running the release that writes it.

    python -m tests.promises.record PYTHON [COMMIT]

PYTHON is the interpreter of a virtual environment in which that release is installed. The result is
data/format-N.tar.xz, which is never recorded again once the format has been released. For a later release
that writes the same format, give its COMMIT: the result is data/format-N-COMMIT.tar.xz. It contains:

killed/        the data directory of a member that was killed with a log that ends beyond its keyspace
joined/        that of a member that received a snapshot, was defragmented, and then remained alone. Formats
               1 and 2 left its newest data in `received-*.db`
snapshot.db    a snapshot of the first, which holds what its keyspace holds
*.json         what the release answered for each of the three (contents.py)

The bump of the revision, which format 7 added, has an archive of its own, data/bump-format-7.tar.xz:

    python -m tests.promises.record --bump PYTHON

marked/        a directory that was restored from format 6's snapshot, and has never been started
bumped/        the same after a start and more writes, with the bump in its log, but not in its keyspace
bumped.json    what the release answered for it
"""

import contextlib
import json
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from tests.promises.contents import PASSWORDS, Caller, data_of, membership_of, url_when_up
from tests.promises.stored import DATA, unpack
from tests.support.environment import clean_environment
from tests.support.member_processes import Processes, initial_cluster
from tests.support.values import incompressible
from tests.support.waiting import until

_FLAGS = ("--bcrypt-cost=4", "--snapshot-count=20", "--snapshot-catchup-entries=5")
_YEAR_SECONDS = 365 * 86400


def _start(member, python, members, state, *flags):
    member.launcher = (python, "-P")  # not the package in the working directory
    member.start(initial_cluster(*members), state, *_FLAGS, *flags)
    return url_when_up(member)


def _succeeds(ask, path, **fields):
    with contextlib.suppress(OSError):
        return ask(path, **fields)
    return None


def _add_user(ask, name, role, prefix):
    ask("auth/user/add", name=name, password=PASSWORDS[name])
    ask("auth/role/add", name=role)
    ask(
        "auth/role/grant",
        name=role,
        perm={"permType": "READWRITE", "key": prefix, "range_end": prefix + b"~"},
    )
    ask("auth/user/grant", user=name, role=role)


def _begin(url):
    ask = Caller(url)
    _add_user(ask, "root", "root", b"root/")
    _add_user(ask, "alice", "writers", b"alice/")
    ask("kv/put", key=b"\0binary\xff", value=bytes(range(256)))
    ask("kv/put", key=b"empty")
    _change_keys(ask, b"first/", 100)
    ask("auth/enable")


def _change_keys(ask, prefix, lease):
    """Writes every kind of change, and compacts all but the last revisions."""
    for number in range(12):
        ask("kv/put", key=prefix + b"%d" % (number % 4), value=b"value %d" % number)
    for lease_id in (lease, lease + 1):
        ask("lease/grant", ID=lease_id, TTL=_YEAR_SECONDS + lease_id)
        ask("kv/put", key=prefix + b"leased %d" % lease_id, value=b"x", lease=lease_id)
    ask("lease/revoke", ID=lease + 1)
    ask("kv/deleterange", key=prefix + b"0", range_end=prefix + b"2")
    puts = [{"request_put": {"key": prefix + name, "value": name}} for name in (b"0", b"in a transaction")]
    ask("kv/txn", compare=[{"key": prefix + b"0", "target": "VERSION", "version": 0}], success=puts)
    ask("kv/put", key=prefix + b"large", value=b"larger than a page " * 300)
    for size_bytes in (2500, 4200, 6500):  # packed into each combination of parts
        ask("kv/put", key=prefix + b"random %d" % size_bytes, value=incompressible(size_bytes))
    revision = int(ask("kv/deleterange", key=prefix + b"3")["header"]["revision"])
    ask("kv/compaction", revision=revision - 11)


def _describe(url, file):
    file.write_text(json.dumps({"data": data_of(url), "membership": membership_of(url)}))


def _record_killed(processes, python):
    member = processes.new("killed")
    _begin(_start(member, python, [member], "new"))
    member.process.terminate()
    member.process.wait()
    never = ("--backend-batch-interval=1h", "--snapshot-count=100000")
    url = _start(member, python, [member], "new", *never)
    ask = Caller(url, "root")
    etcdctl = (python, "-P", "-m", "etcdctl_py", f"--endpoints={url}", f"--user=root:{PASSWORDS['root']}")
    subprocess.run([*etcdctl, "snapshot", "save", processes.directory / "snapshot.db"], check=True)
    _describe(url, processes.directory / "snapshot.json")
    keyspace_file = member.data / "member" / "snap" / "db"
    at_snapshot = keyspace_file.read_bytes()
    _change_keys(ask, b"second/", 200)
    _add_user(ask, "bob", "others", b"bob/")
    alice = Caller(url, "alice")
    alice("kv/put", key=b"alice/own", value=b"allowed")
    assert not _succeeds(alice, "kv/put", key=b"bob/own", value=b"in the log, but refused")
    ask = Caller(url, "root")
    ask("lease/grant", ID=300, TTL=2)
    ask("kv/put", key=b"expired", lease=300)
    until(lambda: "kvs" not in ask("kv/range", key=b"expired"), "the lease to expire")
    for action in ("ACTIVATE", "DEACTIVATE"):
        ask("maintenance/alarm", action=action, memberID=1, alarm="NOSPACE")
        _succeeds(ask, "kv/put", key=b"after " + action.encode())
    learner = ask("cluster/member/add", peerURLs=[processes.new("learner").peer_url], isLearner=True)
    ask("cluster/member/remove", ID=learner["member"]["ID"])
    _describe(url, processes.directory / "killed.json")
    member.kill()
    keyspace_file.write_bytes(at_snapshot)  # as if no later commit had reached the disk


def _record_joined(processes, python):
    first, member = processes.new("first"), processes.new("joined")
    url = _start(first, python, [first], "new")
    _begin(url)
    ask = Caller(url, "root")
    first_id = membership_of(url)[1]
    added = ask("cluster/member/add", peerURLs=[member.peer_url], isLearner=True)
    url = _start(member, python, [first, member], "existing")
    until(lambda: _succeeds(ask, "cluster/member/promote", ID=added["member"]["ID"]), "the promotion")
    until(lambda: _succeeds(ask, "cluster/member/remove", ID=first_id), "the removal")
    first.process.wait()
    ask = Caller(url, "root")
    ask("maintenance/defragment")
    for number in (2, 3, 4):  # the log no longer reaches back to the defragmentation
        _change_keys(ask, b"%d/" % number, 100 * number)
    _describe(url, processes.directory / "joined.json")
    member.process.terminate()
    member.process.wait()


def _without_owner(entry):
    return entry.replace(uid=0, gid=0, uname="", gname="", deep=False)


def record(python, commit=None):
    """Returns the archive that it has written."""
    with tempfile.TemporaryDirectory() as temporary, Processes(Path(temporary)) as processes:
        directory = processes.directory
        _record_killed(processes, python)
        _record_joined(processes, python)
        number = (directory / "killed" / "member" / "format").read_text().split()[1]
        path = DATA / (f"format-{number}-{commit}.tar.xz" if commit else f"format-{number}.tar.xz")
        with tarfile.open(path, "x:xz") as archive:
            for name in ("killed", "killed.json", "joined", "joined.json", "snapshot.db", "snapshot.json"):
                archive.add(directory / name, name, filter=_without_owner)
    return path


def record_bump(python):
    """Records a restored directory, and returns the archive that it has written."""
    with tempfile.TemporaryDirectory() as temporary, Processes(Path(temporary)) as processes:
        directory, member = processes.directory, processes.new("bumped")
        snapshot = unpack("6", directory / "format-6") / "snapshot.db"
        restore = (python, "-P", "-m", "miniraft.tools.migrate.etcdutl", "snapshot", "restore", snapshot)
        subprocess.run([*restore, f"--data-dir={member.data}"], check=True)
        marked = shutil.copytree(member.data, directory / "marked")
        url = _start(member, python, [member], "new", "--snapshot-count=100000")
        _change_keys(Caller(url, "root"), b"second/", 200)
        _describe(url, directory / "bumped.json")
        member.kill()
        keyspace_file = Path("member", "snap", "db")
        shutil.copy(
            marked / keyspace_file, member.data / keyspace_file
        )  # as if no commit had reached the disk
        path = DATA / "bump-format-7.tar.xz"
        with tarfile.open(path, "x:xz") as archive:
            for name in ("marked", "bumped", "bumped.json"):
                archive.add(directory / name, name, filter=_without_owner)
    return path


if __name__ == "__main__":
    clean_environment()
    print(record_bump(sys.argv[2]) if sys.argv[1] == "--bump" else record(*sys.argv[1:]))
