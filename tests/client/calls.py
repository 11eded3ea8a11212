"""Every public call of the client, and how to make it. `test_waits.py` fails if one is missing here.

A call is named by its class and method; `enter` and `exit` stand for `with`, `iterate` for a step of `for`.
The administrative calls have arguments that change nothing: a refusal takes the same way as a result.
"""

import importlib
import inspect
import pkgutil
from collections.abc import Callable
from typing import NamedTuple

import miniraft.client
from miniraft.client import key, prefix, put, rpcs
from miniraft.client import messages as pb
from miniraft.client.administration import Alarm
from miniraft.client.runtime.sync_or_async import Feed, Handle, OperationMethod, Part
from miniraft.client.undo.revert import RevertPlan, Step

TTL = 100_000  # seconds: what is left behind does not expire, and stays to be found
_PROTOCOLS = {Handle: ("enter", "exit"), Feed: ("iterate",)}
# Bases, whose calls are tested in their subclasses. The two clients are tested as AnyClient.
_NOT_MADE = {"Part", "Handle", "Feed", "ResumingFeed", "Place", "Ticket", "Client", "AsyncClient"}


def public_calls():
    """Returns the methods of a client and of what it returns: those that wait, and the others."""
    waiting, others = set(), set()
    for module in pkgutil.walk_packages(miniraft.client.__path__, "miniraft.client."):
        for kind in vars(importlib.import_module(module.name)).values():
            if not (inspect.isclass(kind) and issubclass(kind, Part)) or kind.__name__[0] == "_":
                continue
            owner = "AnyClient" if kind.__name__.endswith("Client") else kind.__name__
            if owner in _NOT_MADE:
                continue
            waiting |= {
                f"{owner}.{method}"
                for base in _PROTOCOLS
                if issubclass(kind, base)
                for method in _PROTOCOLS[base]
            }
            for name in dir(kind):
                found = inspect.getattr_static(kind, name)
                if name[0] != "_" and not isinstance(found, property):
                    is_async = inspect.iscoroutinefunction(getattr(found, "__wrapped__", found))
                    (waiting if is_async or isinstance(found, OperationMethod) else others).add(
                        f"{owner}.{name}"
                    )
    return waiting, others


# They return a handle or a local value. `from_env` waits only for SRV records, before there is a client.
# The `watch` of a `Client` makes one read, which waits as `get` does.
NEVER_WAIT = {
    *(
        f"AnyClient.{name}"
        for name in (
            *(
                "at",
                "within",
                "idempotent",
                "from_env",
                "watch",
                "watch_responses",
                "mirror",
                "lease",
                "lock",
            ),
            *("election", "stream", "scan", "list_folder", "history", "set_endpoints"),
        )
    ),
    *("Election.campaign", "Election.observe", "Maintenance.snapshot"),
    *("Lease.check", "Lock.check", "Leadership.check"),
    *("Mirror.get", "Mirror.keys", "Mirror.values", "Mirror.items"),
}

_STEP = Step(b"never", "delete", mod_revision=1)
# Their timeout applies to each of several requests.
OF_MANY_REQUESTS = {
    *("AnyClient.plan_revert", "AnyClient.revert", "RevertPlan.pairs", "RevertPlan.apply", "Changes.enter"),
    "RevertPlan.undo",
}


def _plan(client):
    plan = RevertPlan(client._connection, client._connection, key("never"), drop_leases=False)
    plan.steps, plan.revision = (_STEP,), 1
    return plan


# How to make an object from a client, a name for its keys, and the timeout of entering it.
SUBJECTS = {
    "AnyClient": lambda client, name, timeout: client,
    "Auth": lambda client, name, timeout: client.auth,
    "Cluster": lambda client, name, timeout: client.cluster,
    "Maintenance": lambda client, name, timeout: client.maintenance,
    "Leases": lambda client, name, timeout: client.leases,
    "Election": lambda client, name, timeout: client.election(name),
    "Observation": lambda client, name, timeout: client.election(name).observe(),
    "Leadership": lambda client, name, timeout: client.election(name).campaign(
        "me", ttl=TTL, timeout=timeout
    ),
    "Lock": lambda client, name, timeout: client.lock(name, ttl=TTL, timeout=timeout),
    "Lease": lambda client, name, timeout: client.lease(TTL),
    "Mirror": lambda client, name, timeout: client.mirror(prefix(name + "/")),
    "Watch": lambda client, name, timeout: client.watch(prefix(name + "/")),
    "WatchResponses": lambda client, name, timeout: client.watch_responses(
        pb.WatchCreateRequest(key=f"{name}/a".encode())
    ),
    "Responses": lambda client, name, timeout: client.stream(rpcs.HEALTH_WATCH, pb.HealthCheckRequest()),
    "Snapshot": lambda client, name, timeout: client.maintenance.snapshot(),
    "Scan": lambda client, name, timeout: client.scan(prefix("listed/"), page_size=1),
    "Changes": lambda client, name, timeout: client.history(prefix("listed/")),
    "RevertPlan": lambda client, name, timeout: _plan(client),
    "FolderListing": lambda client, name, timeout: client.list_folder("listed"),
}


class Call(NamedTuple):
    """How to make a call. `before` and `unblock` take another client, the name and the object."""

    arguments: tuple = ()
    options: tuple = ()
    is_entered: bool = False  # whether the object is entered first
    has_timeout: bool = False  # of its own, instead of the client's
    before: Callable | None = None
    unblock: Callable | None = None  # ends a wait that is not for the cluster but for another program


def _write(other, name, _subject):
    other.put(f"{name}/a", "1", ttl=TTL)  # with a lease, as a key in the queue of a lock has


def _delete(other, name, _subject):
    other.delete(f"{name}/a")


def _delete_all(other, name, _subject):
    other.delete(prefix(f"{name}/"))


def _close(_other, _name, subject):
    return subject.close()


def _with_arguments(owner, **methods):
    return {f"{owner}.{name}": Call(arguments) for name, arguments in methods.items()}


def _handle(owner, *endings):
    return {f"{owner}.enter": Call()} | {
        f"{owner}.{name}": Call(is_entered=True) for name in ("exit", *endings)
    }


def _feed(owner, unblock=None):
    """`next` also has to open the feed."""
    return _handle(owner, "close") | {
        f"{owner}.next": Call(has_timeout=True, unblock=unblock),
        f"{owner}.iterate": Call(is_entered=unblock is not None, unblock=unblock),
    }


_QUEUE_UP = Call(has_timeout=True, before=_write, unblock=_delete)
_WAIT_LOST = Call(is_entered=True, has_timeout=True, unblock=_delete_all)

CALLS = {
    **_handle("AnyClient", "close"),
    **_with_arguments(
        "AnyClient",
        get=("a",),
        get_range=("a",),
        put=("a", "1"),
        delete=("a",),
        compact=(2**60,),
        sync_endpoints=(),
        plan_revert=("never", 1),
        revert=("never", 1),
        call=(rpcs.HASH, pb.HashRequest()),
    ),
    "AnyClient.put(ttl)": Call(("a", "1"), (("ttl", TTL),)),
    "AnyClient.transaction": Call(options=(("if_", [key("a").exists]), ("then", [put("a", "2")]))),
    **_with_arguments(
        "Auth",
        enable=(),
        disable=(),
        enabled=(),
        users=(),
        roles=(),
        add_user=("", None),
        user_roles=("u",),
        delete_user=("u",),
        change_password=("u", "p"),
        grant_role=("u", "r"),
        revoke_role=("u", "r"),
        add_role=("",),
        permissions=("r",),
        delete_role=("r",),
        permit=("r", "a", "READ"),
        forbid=("r", "a"),
    ),
    **_with_arguments(
        "Cluster",
        members=(),
        add=(["unix:///peer.sock"],),  # the client sends this URL, and the member refuses it
        remove=(1,),
        update=(1, ["http://127.0.0.1:1"]),
        promote=(1,),
        move_leader=(1,),
    ),
    **_with_arguments(
        "Maintenance", status=(), alarms=(), disarm=(Alarm(7, "NOSPACE"),), defragment=(), hash_keyspace=()
    ),
    **_with_arguments("Leases", grant=(TTL,), renew=(1,), revoke=(1,), status=(1,), list=()),
    "Election.leader": Call(),
    **_handle("Lease", "close"),
    "Lease.wait_lost": _WAIT_LOST._replace(unblock=_close),
    **_handle("Lock", "release"),
    "Lock.enter": _QUEUE_UP,
    "Lock.acquire": _QUEUE_UP,
    "Lock.wait_lost": _WAIT_LOST,
    **_handle("Leadership", "resign"),
    "Leadership.enter": _QUEUE_UP,
    "Leadership.wait_lost": _WAIT_LOST,
    "Leadership.proclaim": Call(("still me",), is_entered=True),
    **_handle("Mirror", "close"),
    "Mirror.wait_for": Call((2**60,), is_entered=True, has_timeout=True, unblock=_close),
    **_feed("Watch", _write),
    "Watch.read": Call(is_entered=True, has_timeout=True, unblock=_write),
    **_feed("Observation", _write),
    **_feed("WatchResponses"),
    "WatchResponses.ask_for_progress": Call(is_entered=True),
    **_feed("Responses"),
    **_feed("Snapshot"),
    **_feed("Scan"),
    **_feed("FolderListing"),
    **_feed("Changes"),
    **_with_arguments("RevertPlan", pairs=(_STEP,), apply=(), undo=()),
}
