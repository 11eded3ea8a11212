"""Damages each page of a small keyspace, and loads a member from it. Prints the outcomes as JSON.

    python -m tests.datadir.keyspace.damage_sweep NEW_DIRECTORY SEED RECORDS KEYS BITS_PER_PAGE

It is a program because LMDB may crash: each start runs in a fork.
"""

import json
import os
import resource
import signal
import sys
from collections import defaultdict
from contextlib import closing, suppress
from itertools import permutations
from pathlib import Path
from random import Random

import lmdb
import lmdb.verify  # once, instead of in each fork

from miniraft.datadir.directory import DataDirectory
from miniraft.member.auth.users import AuthStore
from miniraft.member.maintenance.alarms import Alarms
from miniraft.member.membership.member_list import Cluster
from miniraft.member.position import load_position, store_index
from miniraft.member.start.bootstrap import new_cluster, seed_store
from miniraft.member.start.restore import commit_despite_damage, restore_member
from miniraft.pb.auth_pb2 import Permission
from miniraft.pb.rpc_pb2 import AlarmRequest, PutRequest, RangeRequest
from miniraft.server.config import assembly
from miniraft.server.config.settings import ServerConfig
from miniraft.server.start.replacement import stored_members
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.log.records import WalMetadata
from miniraft.storage.store import Bucket, StoreDamaged
from tests.support.pages import PAGE_BYTES, SCALE
from tests.support.patience import PATIENCE_SECONDS

NUMBER_BYTES = 8  # of a page number, which begins each page and ends the record of each table
NODES_END_OFFSET = 12  # in a page; it gives the number of records
PAGE_SIZE_OFFSET, LAST_PAGE_OFFSET = 40, 136  # in a meta page
FLAGS_OFFSET = 4  # in the record of a table


def write_member(directory, random, records, keys):
    """Writes a directory whose small tables have equally many `records`, so that counts tell none apart."""
    first = new_cluster({f"m{n}": [f"http://127.0.0.1:{n + 1}"] for n in range(records)}, "m0", "token")
    with closing(directory.open_keyspace()) as store:
        seed_store(store, first)
        Cluster(store).set_version(store, "3.5.0")
        keyspace, users = Keyspace(store), AuthStore(store)
        for number, name in enumerate(["root", "ada", "bea"][:records], 1):
            users.add_user(name, b"$2a$earlier", no_password=False)
            users.add_role(name)
            users.grant_role(name, name)
            if name != "root":
                users.grant_permission(name, Permission(key=name.encode()))
            keyspace.leases.grant(number, 60)
            Alarms(store).apply(store, AlarmRequest(action="ACTIVATE", memberID=number, alarm="NOSPACE"))
            store.put(Bucket.MEMBERS_REMOVED, b"%x" % number, b"removed")
        for number in range(keys):
            value = random.randbytes(SCALE * (6500 if number == 10 else 300))  # one is cut into parts
            keyspace.put(PutRequest(key=b"k%d" % number, value=value, lease=number % 2))
        users.enable()
        users.disable()
        store.commit_now()  # free pages keep this state
        users.change_password("root", b"$2a$current")
        users.enable()
        store.commit_now()
        # LMDB may fall back to the commit before the last, after which a member would replay its log.
        store_index(store, first.snapshot.index)
        store.commit_now()
    directory.create_log(WalMetadata(first.cluster_id, first.member_id), first.snapshot).close()


def state_of(directory, recovered):
    """Loads the member as a start does, and returns all that it would serve."""
    with directory.reading_store():
        store = directory.open_keyspace(recovered)
        config = assembly.member_config(ServerConfig(), *recovered.metadata)
        try:
            member = restore_member(config, recovered, store, Random(0), 1, 0)
        except StoreDamaged:
            store.close()
            raise
    with closing(store):
        users, keyspace, cluster = member.authorization.users, member.keyspace, member.cluster
        return (
            load_position(store),
            (users.enabled, users.revision, [users.user(name) for name in users.users()]),
            {name: list(users.role_permissions(name)) for name in users.roles()},
            [(lease.id, lease.ttl_seconds, list(lease.keys)) for lease in keyspace.leases],
            (cluster.members(), cluster.removed_ids(), cluster.version, member.alarms.all()),
            (keyspace.revision, list(keyspace.range(RangeRequest(key=b"\0", range_end=b"\0")).kvs)),
        )


def start(directory, recovered, expected):
    with suppress(StoreDamaged):
        return "right" if state_of(directory, recovered) == expected else "wrong state"
    # What the replacement reads of a damaged keyspace
    stored_members(directory)
    commit_despite_damage(recovered, directory.open_damaged_keyspace)
    return "damaged"


def in_fork(function, *arguments):
    """Returns the function's text or exception; an empty text if it has crashed."""
    reading, writing = os.pipe()
    if not (child := os.fork()):
        signal.alarm(int(PATIENCE_SECONDS))
        try:
            os.write(writing, function(*arguments).encode())
        except Exception as error:  # noqa: BLE001 (it is the outcome)
            os.write(writing, repr(error).encode())
        finally:
            os._exit(0)
    os.close(writing)
    with os.fdopen(reading) as pipe:
        outcome = pipe.read()
    _, status = os.waitpid(child, 0)
    return "hangs" if os.waitstatus_to_exitcode(status) == -signal.SIGALRM else outcome


def damages(path, random, bits_per_page):
    """Yields a description, an offset in the file, and the bytes to write there."""
    content = path.read_bytes()
    with lmdb.open(str(path), subdir=False, readonly=True, lock=False) as file, file.begin() as transaction:
        tables = dict(transaction.cursor())
    pages = [content[offset : offset + PAGE_BYTES] for offset in range(0, len(content), PAGE_BYTES)]

    def flipped(offset, bit):
        return f"bit {bit} at {divmod(offset, PAGE_BYTES)}", offset, bytes([content[offset] ^ 1 << bit])

    for number, page in enumerate(pages):
        offset = number * PAGE_BYTES
        yield f"zeros in page {number}", offset, bytes(PAGE_BYTES)
        yield f"junk in page {number}", offset, random.randbytes(PAGE_BYTES)
        yield f"a misplaced page at {number}", offset, random.choice(pages)
        used = [position for position in range(PAGE_BYTES) if any(page[max(0, position - 7) : position + 8])]
        for bit in random.sample(range(8 * len(used)), min(bits_per_page, 8 * len(used))):
            yield flipped(offset + used[bit // 8], bit % 8)

    roots = {name: int.from_bytes(table[-NUMBER_BYTES:], sys.byteorder) for name, table in tables.items()}
    roots = {name: root for name, root in roots.items() if root < len(pages)}
    for name, other in permutations(roots, 2):  # as after a lost write: the page has the right number
        offset = roots[name] * PAGE_BYTES + NUMBER_BYTES
        yield f"{other} in {name}", offset, pages[roots[other]][NUMBER_BYTES:]
    yield flipped(content.index(b"authEnabled", roots[b"auth"] * PAGE_BYTES), 0)
    for root in roots.values():
        yield flipped(root * PAGE_BYTES + NODES_END_OFFSET, 1)
    for meta_page in (0, 1):
        yield flipped(meta_page * PAGE_BYTES + LAST_PAGE_OFFSET + 4, 5)  # more than any address space
        yield flipped(meta_page * PAGE_BYTES + PAGE_SIZE_OFFSET + 3, 7)

    list_of_tables = content.rindex(b"meta" + tables[b"meta"]) // PAGE_BYTES * PAGE_BYTES
    auth = content.index(tables[b"auth"], list_of_tables)
    for bit in range(8):
        yield flipped(auth + FLAGS_OFFSET, bit)
    for number in range(len(pages)):  # in some file, each of them is one bit away
        root = number.to_bytes(NUMBER_BYTES, sys.byteorder)
        yield f"page {number} as the root of auth", auth + len(tables[b"auth"]) - NUMBER_BYTES, root


def sweep(root, seed, records, keys, bits_per_page):
    """Returns the descriptions of the damages, by their outcome at the first start that has not crashed."""
    random = Random(seed)
    directory = DataDirectory(root, unsafe_no_fsync=True)
    write_member(directory, random, records, keys)
    wal, recovered = directory.open_log()
    wal.close()
    arguments = directory, recovered, state_of(directory, recovered)
    path = directory.store_file
    content = path.read_bytes()
    outcomes = defaultdict(list)
    for description, offset, data in list(damages(path, random, bits_per_page)):
        path.unlink()
        path.write_bytes(content[:offset] + data + content[offset + len(data) :])
        outcome = in_fork(start, *arguments) or in_fork(start, *arguments) or "crashes twice"
        outcomes[outcome].append(description)
    return outcomes


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    json.dump(sweep(Path(sys.argv[1]), *map(int, sys.argv[2:])), sys.stdout)
