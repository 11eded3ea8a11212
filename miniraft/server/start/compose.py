"""Self-healing under docker-compose.yml: one cluster, which has n4 and n5 while Compose has their containers.

Flags cannot define the size, because `up n1` gives new flags to one container only. So the members share a
directory, with one file for each optional member:

    n4 starts                 it locks its file, and writes its peer URL into it: the leader adds n4
    n4 is killed              the lock ends, but the URL stays: n4 remains a voter
    `up` with only one file   Compose deletes n4's container, and the service `certs` empties every file that
                              is not locked: the leader removes n4

`up n1` and `start n1` do not run `certs`, so the cluster keeps five members. The files only define
the desired members. Each change goes through Raft, and n1, n2 and n3 are a majority at either size.

Most commands of Compose do not need the second file. But `up` without that file asks for three members, which
has these effects:

- A plain `up -d n4` deletes the container of n4.
- `view` depends on `certs`. So after `up -d view` or `run view` without the second file, n4 and n5 remain
  members only while they run. If one is down then, or at a later `start` or `restart` of all services, the
  leader removes it. It rejoins when it is started.
- After `down`, `up n1 n2 n3` leaves five voters, of which two are down.

Nobody needs `member add`. After `member add n4 --peer-urls=https://n4:2380`, n4 counts for quorum, and a
plain `up` neither starts nor removes it. `doctor` then prints one command that starts n4, and one that
removes it.
"""

from __future__ import annotations

import fcntl
import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from miniraft.common.deployment import OPTIONAL_MEMBERS, Deployment
from miniraft.common.procedures import words_in
from miniraft.member.healing.decisions import DesiredMembers
from miniraft.server.start.compose_volume import choose_directory
from miniraft.server.start.self_heal import SelfHeal

if TYPE_CHECKING:
    from miniraft.server.config.settings import ServerConfig


class ComposeHeal(SelfHeal):
    """--self-heal for a member that shares the directory `shared` with the others."""

    def __init__(self, config: ServerConfig, shared: Path) -> None:
        super().__init__(config)
        self.words = words_in(Deployment.COMPOSE, config.name)
        self._shared = shared
        self._lock: int | None = None  # a file descriptor, open until the process exits

    async def prepare_directory(self) -> None:
        config = self._config
        is_optional = config.name in OPTIONAL_MEMBERS
        if is_optional and self._lock is None:
            self._lock = os.open(self._shared / config.name, os.O_WRONLY | os.O_CREAT | os.O_SYNC, 0o644)
            fcntl.flock(self._lock, fcntl.LOCK_SH)
            # Truncated last, because the leader removes a member whose file is empty.
            size_bytes = os.write(self._lock, " ".join(config.initial_advertise_peer_urls).encode())
            os.ftruncate(self._lock, size_bytes)
        await choose_directory(Path(config.data_directory), self._shared, may_decide=not is_optional)

    async def _read_desired(self) -> DesiredMembers:
        members = dict(self._config.initial_members)
        for name in OPTIONAL_MEMBERS:
            with suppress(FileNotFoundError):
                members[name] = tuple((self._shared / name).read_text().split())
        return DesiredMembers(
            {name: urls for name, urls in members.items() if urls},
            optional=OPTIONAL_MEMBERS,
            retired=[name for name, urls in members.items() if not urls],
        )
