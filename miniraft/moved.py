"""The import paths of earlier releases, and where their contents are now.

miniraft itself uses none of them. `tests/promises/test_moved.py` walks the table.
"""

from __future__ import annotations

import sys

TYPE_CHECKING = False  # every program imports this module, and `typing` is slow to import
if TYPE_CHECKING:
    from collections.abc import Callable
    from importlib.machinery import ModuleSpec
    from types import ModuleType

# Earlier path: today's modules, and "earlier name=module:name" for what was renamed. All below `miniraft`.
MOVED: dict[str, tuple[str, ...]] = {
    "client.history": ("client.continuity", "History=client.continuity:Continuity"),
    "cluster.elections": ("view.model.elections",),
    "cluster.events": ("local.logs", "view.model.events", "LogTail=local.logs:MemberLog"),
    "cluster.fork_server": ("local.fork_server",),
    "cluster.layout": ("local.layout",),
    "cluster.member_process": ("local.process", "local.state", "MemberProcess=local.process:Process"),
    "cluster.membership": ("local.membership",),
    "cluster.plain": ("view.terminal.plain",),
    "cluster.render": ("view.terminal.render",),
    "cluster.screen": ("view.terminal.screen",),
    "cluster.view": ("view.model.state", "Event=view.model.state:ViewEvent"),
    "cluster.web": (),
    "cluster.web.counted_writes": ("view.sources.counted_writes",),
    "cluster.web.guard": ("view.web.guard",),
    "cluster.web.member_client": ("view.sources.member_client",),
    "cluster.web.members": ("view.sources.members",),
    "cluster.web.observer": ("view.model.model",),
    "cluster.web.records": ("view.model.records",),
    "cluster.web.requests": ("view.model.requests",),
    "cluster.web.server": ("view.web.server", "view.sources.member_client", "cluster.page"),
    "lab.launch": (),
    "lab.plan": ("lab.settings", "Plan=lab.settings:Settings"),
    "lab.plane": ("lab.installation", "Plane=lab.installation:Installation"),
    "lab.tail": ("local.logs",),
    "server.log": ("Event=server.log:LogEvent",),
    "server.storage": (),
    "server.storage.committed_state": ("datadir.committed_state",),
    "server.storage.data_dir": (
        "datadir.directory",
        "datadir.layout",
        "DataFolder=datadir.directory:DataDirectory",
        "DataFolderError=datadir.directory:DataDirectoryError",
    ),
    "server.storage.disk": ("datadir.disk",),
    "server.storage.lmdb_file": ("datadir.lmdb_file",),
    "server.storage.lmdb_store": ("datadir.lmdb_store", "datadir.lmdb_commit"),
    "server.storage.log_writer": ("datadir.log_writer",),
    "server.storage.snapshots": ("server.snapshot_exchange",),
    "server.storage.store_committer": ("datadir.store_committer",),
    "server.storage.syncs": ("datadir.syncs",),
    "server.storage.uncommitted": ("datadir.uncommitted",),
    "view.caller": ("view.sources.caller",),
    "view.counted_writes": ("view.sources.counted_writes",),
    "view.elections": ("view.model.elections",),
    "view.events": ("view.model.events",),
    "view.follower": ("view.sources.tracker", "Follower=view.sources.tracker:Tracker"),
    "view.guard": ("view.web.guard",),
    "view.live": ("view.sources.live",),
    "view.member_client": ("view.sources.member_client",),
    "view.members": ("view.sources.members",),
    "view.model": ("view.model.model",),
    "view.partitions": ("view.model.partitions",),
    "view.plain": ("view.terminal.plain",),
    "view.records": ("view.model.records",),
    "view.remote": ("view.sources.remote",),
    "view.render": ("view.terminal.render",),
    "view.requests": ("view.model.requests",),
    "view.roster": ("view.model.roster",),
    "view.screen": ("view.terminal.screen",),
    "view.sentences": ("view.model.sentences",),
    "view.server": ("view.web.server",),
    "view.session": ("view.web.session",),
    "view.source": ("view.sources.source",),
    "view.state": ("view.model.state", "Event=view.model.state:ViewEvent"),
    "view.track": ("view.model.track",),
    "view.writes": ("view.model.writes",),
}


def forward(path: str) -> Callable[[str], object]:
    """Returns the `__getattr__` for a module that is in the table and still exists, with other contents."""

    def find(name: str) -> object:
        from importlib.util import find_spec

        # `from package import name` asks here before it imports the submodule of that name.
        is_package = "__path__" in vars(sys.modules[path])
        if not name.startswith("__") and not (is_package and find_spec(f"{path}.{name}")):
            names = _contents(path)
            if name in names:
                return names[name]
        raise AttributeError(f"module {path!r} has no attribute {name!r}")

    return find


def _contents(path: str) -> dict[str, object]:
    from importlib import import_module

    names: dict[str, object] = {}
    for row in reversed(MOVED[path.removeprefix("miniraft.")]):
        earlier, _, place = row.rpartition("=")
        home, _, name = place.partition(":")
        found = vars(import_module(f"miniraft.{home}"))
        names |= {earlier: found[name]} if earlier else found
    return {name: value for name, value in names.items() if not name.startswith("__")}


class Importer:
    """Imports the earlier paths. Python asks it last, when it has found no file."""

    def find_spec(self, path: str, *_where: object) -> ModuleSpec | None:
        """See `importlib.abc.MetaPathFinder`."""
        package, _, below = path.partition(".")
        if package != "miniraft" or below not in MOVED:
            return None
        from importlib.machinery import ModuleSpec

        is_package = any(other.startswith(f"{below}.") for other in MOVED)
        return ModuleSpec(path, self, is_package=is_package)  # type: ignore[arg-type]

    def create_module(self, _spec: ModuleSpec) -> None:
        """See `importlib.abc.Loader`."""

    def exec_module(self, module: ModuleType) -> None:
        """See `importlib.abc.Loader`."""
        vars(module).update(_contents(module.__name__))
