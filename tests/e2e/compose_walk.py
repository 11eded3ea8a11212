"""Runs Compose commands in random order beside a writer; checks that one cluster serves and no write is lost.

    python -m tests.e2e.compose_walk SEED...

A walk takes a few minutes. Odd seeds start from the containers and volumes of release 0.8.0.
"""

import base64
import contextlib
import io
import itertools
import json
import subprocess
import sys
import tarfile
import tempfile
import threading
import time
from pathlib import Path
from random import Random

from tests.support.compose import ROOT, ComposeCluster, NotAcknowledged, until
from tests.support.environment import clean_environment
from tests.support.free_ports import free_ports

NAMES = ["n1", "n2", "n3", "n4", "n5"]
_FILES = {
    3: ["docker-compose.yml"],
    4: ["docker-compose.yml", "docker-compose.four.yml"],
    5: ["docker-compose.yml", "docker-compose.five.yml"],
}
_SIZES = list(_FILES)
_RELEASE = "d3505ad1"  # the last one with a separate five-member cluster
_RELEASED_SIZES = [(3, 5), (5, 3), (5,), (3,)]  # the clusters that it has run, in order
_STEPS = 10


class Walk:
    """Runs commands on a `ComposeCluster`, and records every acknowledged write."""

    def __init__(self, cluster, overrides):
        self.cluster = cluster
        self.overrides = overrides
        self.acknowledged = []
        self.cluster_ids = set()

    def run(self, size, *words, root=ROOT, check=True):
        """Runs `docker compose` with the files for `size` members."""
        print(f"  {size}: {' '.join(words)}", flush=True)
        files = [*(root / name for name in _FILES[size]), *self.overrides]
        return self.cluster.compose(*words, files=files, check=check)

    @contextlib.contextmanager
    def writing(self):
        stopping = threading.Event()
        writers = [threading.Thread(target=self._write, args=(name, stopping)) for name in NAMES]
        for writer in writers:
            writer.start()
        try:
            yield
        finally:
            stopping.set()
            for writer in writers:
                writer.join()

    def _write(self, name, stopping):
        for number in itertools.count():
            key = f"walk/{name}/{number}"
            with contextlib.suppress(NotAcknowledged):
                body = {"key": base64.b64encode(key.encode()).decode()}
                self.cluster_ids.add(self.cluster.call(name, "/v3/kv/put", body, 2.0)["header"]["cluster_id"])
                self.acknowledged.append(key)
            if stopping.wait(0.5):
                return

    def voters(self, name):
        """Returns the voters according to one member, if it has a leader."""
        with contextlib.suppress(NotAcknowledged):
            members = self.cluster.call(name, "/v3/cluster/member/list", {"linearizable": True})["members"]
            return sorted(member.get("name", "") for member in members if not member.get("isLearner"))
        return None

    def check(self, size):
        """Waits until the cluster has this size; checks that each member has every key."""
        names = NAMES[:size]
        until(lambda: all(self.voters(name) == names for name in names), self.cluster.logs)
        earlier = len(self.acknowledged)
        until(lambda: len(self.acknowledged) > earlier, "a write")
        expected = set(self.acknowledged)
        for name in names:
            assert expected - self.cluster.all_with_prefix(name, "walk/").keys() == set(), name
        assert len(self.cluster_ids) == 1

    def kill_leader(self, size):
        """Checks that the others still accept writes."""
        leader = self.cluster.wait_leader()
        self.run(3, "kill", leader)
        self.cluster.put_soon([name for name in NAMES[:size] if name != leader], "survived", leader)


def _random_command(random):
    verb = random.choice(["up", "up", "up", "kill", "kill", "start", "restart", "stop", "down"])
    names = [] if verb == "down" else random.sample(NAMES, random.choice([0, 1, 2, 2]))
    return [verb, *(["-d"] if verb == "up" else []), *names]


def _walk(walk, seed, directory):
    random = Random(seed)
    root = ROOT
    sizes = [random.choice(_SIZES)]
    if seed % 2:
        root = directory / "released"
        sizes = _RELEASED_SIZES[seed // 2 % len(_RELEASED_SIZES)]
        archive = subprocess.check_output(["git", "archive", _RELEASE], cwd=ROOT)
        with tarfile.open(fileobj=io.BytesIO(archive)) as files:
            files.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12's Python has none
            files.extractall(root)
    for size in sizes:
        walk.run(size, "up", "-d", "--wait", root=root)
    walk.cluster.load_certificates()
    with walk.writing():
        walk.check(sizes[-1])
        for step in range(1, _STEPS + 1):
            # Compose refuses some commands, such as `start` after `down`.
            walk.run(random.choice(_SIZES), *_random_command(random), check=False)
            time.sleep(random.choice([0, 1, 6]))  # the next one may interrupt a change of members
            if step % 5 == 0:
                size = random.choice(_SIZES)
                walk.run(size, "up", "-d", "--wait", "--wait-timeout=180")
                walk.check(size)
                walk.kill_leader(size)


def main(seeds):
    for seed in seeds:
        print(f"seed {seed}", flush=True)
        with tempfile.TemporaryDirectory() as temporary:
            directory = Path(temporary)
            page_port, *ports = free_ports(6)
            ports_by_name = dict(zip(NAMES, ports, strict=True))
            cluster = ComposeCluster(
                f"miniraft-walk-{page_port}", _FILES[5], ports_by_name, page_port, directory
            )
            own_image = directory / "image.json"  # so that a build in another clone does not replace it
            services = {name: {"image": "miniraft-walk"} for name in (*NAMES, "certs", "view")}
            own_image.write_text(json.dumps({"services": services}))
            walk = Walk(cluster, [own_image])
            try:
                _walk(walk, seed, directory)
            finally:
                cluster.destroy()
        print(f"seed {seed}: one cluster ID, and all {len(walk.acknowledged)} acknowledged keys", flush=True)


if __name__ == "__main__":
    clean_environment()
    main([int(word) for word in sys.argv[1:]] or sys.exit(__doc__))
