"""The ways to run members, and the commands that each supplies for the steps in `procedures.py`."""

from __future__ import annotations

import re
import shlex
from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

FORCE_FILE = "force-new-cluster"  # in the data directory: the flag of that name, for one start
OPTIONAL_MEMBERS = ("n4", "n5")  # under Compose
COMPOSE_MEMBERS = ("n1", "n2", "n3", *OPTIONAL_MEMBERS)
UNKNOWN_NAMESPACE = "YOUR_NAMESPACE"  # no namespace has capitals, so a command with it changes nothing
_COMPOSE_RUN = "docker compose run --rm --no-deps"
_GET = "etcdctl-py --command-timeout=60s get"
_WAIT = ("--wait", "--wait-timeout=300")


class Deployment(Enum):
    """What starts and stops the members. In all but the first, they heal themselves."""

    BY_HAND = auto()  # with etcd's steps
    OTHER = auto()  # --self-heal under systemd, or in a terminal
    EMBEDDED = auto()
    COMPOSE = auto()
    STATEFULSET = auto()


class Commands(NamedTuple):
    """A deployment's shell lines for one procedure. A step without a line is only described."""

    deployment: Deployment
    place: str = ""  # where the commands run; it begins the sentence of the first one
    stop: str = ""
    copy: str = ""
    move_aside: str = ""
    force: str = ""
    remove: str = ""
    add: str = ""
    start: str = ""
    promote: str = ""
    check: str = ""
    delete: str = ""


def container_deployment(environment: Mapping[str, str]) -> Deployment | None:
    """Returns the deployment whose container has these variables, if it is the chart or the Compose file."""
    if environment.get("MINIRAFT_POD_REVISION"):
        return Deployment.STATEFULSET
    return Deployment.COMPOSE if environment.get("MINIRAFT_COMPOSE_DIR") else None


def by_hand(
    name: str = "NAME",
    peer_urls: Sequence[str] = ("URL",),
    member_id: str = "",
    etcdctl: Callable[..., str] = lambda *words: shlex.join(("etcdctl-py", *words)),
) -> Commands:
    """Returns the commands that add a member, and first remove `member_id` if that is given."""
    return Commands(
        Deployment.BY_HAND,
        "through a running member",
        remove=member_id and etcdctl("member", "remove", member_id),
        add=etcdctl(*learner_addition(name, peer_urls)),
        promote=etcdctl("member", "promote", "NEW_ID"),
    )


def learner_addition(name: str, peer_urls: Sequence[str]) -> tuple[str, ...]:
    """Returns the arguments with which etcdctl adds a member as a learner.

    A new voter would count for quorum at once: if it does not start, a cluster that had one voter can neither
    commit nor remove it.
    """
    flags = ("--learner", f"--peer-urls={','.join(peer_urls)}")
    return ("member", "add", *flags, "--", name) if name.startswith("-") else ("member", "add", name, *flags)


def under_compose(lost: Sequence[str], survivor: str = "") -> Commands:
    """Returns the commands that replace the `lost` members, after forcing a cluster on any `survivor`."""
    names = [survivor, *lost] if survivor else lost
    keep = "mv -T --backup=numbered"  # an earlier old-data becomes old-data.~1~
    move_aside = _in_volumes(lost, f"mkdir -p data && {keep} data old-data")
    return Commands(
        Deployment.COMPOSE,
        "on the host",
        stop=f"docker compose stop {shlex.join(names)}",
        copy=_in_volumes([survivor], f"rm -rf copy && cp -a data copy && {keep} copy old-data"),
        move_aside=move_aside if survivor else f"{_COMPOSE_RUN} view {_GET} any-key && {move_aside}",
        force=f"{_in_volumes([survivor], f'touch data/{FORCE_FILE}')} && {compose_up([survivor], *_WAIT)}",
        start=compose_up(lost, *_WAIT),
        check=f"docker compose exec {shlex.quote(names[0])} {_GET} '' --prefix --keys-only --limit=20",
        delete=_in_volumes(names, "rm -r old-data"),
    )


def compose_up(names: Sequence[str], *flags: str) -> str:
    """Returns the command that starts these members, whether or not they have containers.

    `start` would create no container. --no-deps makes sure that `certs` does not run, which would retire an
    optional member that is down. --no-recreate keeps the ports that a container was started with.
    """
    scales = [f"--scale={name}=1" for name in names if name in OPTIONAL_MEMBERS]
    return f"docker compose up -d --no-deps --no-recreate {shlex.join([*flags, *scales, *names])}"


def _in_volumes(names: Sequence[str], script: str) -> str:
    if len(names) == 1:
        return f"{_COMPOSE_RUN} {shlex.join(names)} sh -c '{script}'"
    return f"for N in {shlex.join(names)}; do {_COMPOSE_RUN} $N sh -c '{script}'; done"


def for_pod(name: str, peer_urls: Iterable[str]) -> Commands:
    """Returns the commands that replace a pod's member. They hang if its node is dead."""
    return Commands(
        Deployment.STATEFULSET,
        check=kubectl(peer_urls, "get", "pods"),
        delete=kubectl(peer_urls, "delete", f"pvc/data-{name}", f"pod/{name}"),
    )


def kubectl(peer_urls: Iterable[str], *words: str) -> str:
    """Returns a kubectl command for the namespace that is in a pod's peer URLs.

    Without it, the command would act on the user's current namespace, which may have pods of the same names.
    """
    found = re.search(r"//[^./]+\.[^./]+\.([a-z0-9-]+)\.svc[.:]", " ".join(peer_urls))
    return shlex.join(("kubectl", "--namespace", found[1] if found else UNKNOWN_NAMESPACE, *words))
