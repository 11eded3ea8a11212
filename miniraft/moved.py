"""The import paths of earlier releases, and where their contents are now.

miniraft itself uses none of them. `tests/promises/test_moved.py` walks the table.
"""

from __future__ import annotations

import sys

TYPE_CHECKING = False  # every program imports this module, and `typing` is slow to import
if TYPE_CHECKING:
    from collections.abc import Callable
    from importlib.machinery import ModuleSpec
    from types import CodeType, ModuleType

# Earlier path: today's modules, and "earlier name=module:name" for what was renamed.
# A path is below `miniraft`, unless it begins with `etcdctl_py`. "path.*" is a package with all its modules.
MOVED: dict[str, tuple[str, ...]] = {
    "advice": ("common.advice",),
    "api.access": ("api.web.browser_access",),
    "api.admission.task": ("api.call.task",),
    "api.auth": ("api.services.auth",),
    "api.cluster": ("api.services.cluster",),
    "api.election": ("api.services.election",),
    "api.gateway": ("api.web.gateway",),
    "api.health": ("api.services.health",),
    "api.json_codec": ("api.web.json_codec",),
    "api.key_queue": ("api.services.key_queue",),
    "api.kv": ("api.services.kv",),
    "api.lease": ("api.services.lease",),
    "api.lock": ("api.services.lock",),
    "api.maintenance": ("api.services.maintenance",),
    "api.memory": ("api.responses.memory", "OutOfSpaceError=api.responses.memory:ResponseMemoryExhausted"),
    "api.metrics.figures": ("api.metrics.counters",),
    "api.observer": ("api.services.observer",),
    "api.pages": ("api.web.pages",),
    "api.pieces": ("api.responses.pieces",),
    "api.plain_get": ("api.services.plain_get",),
    "api.range_stream": ("api.services.range_stream",),
    "api.reflection": ("api.services.reflection",),
    "api.renewals": ("api.services.renewals",),
    "api.reservations": ("api.responses.reservations",),
    "api.responses": ("api.responses.encoding",),
    "api.traffic": ("api.metrics.traffic",),
    "api.watch": ("api.services.watch",),
    "certs.folder": ("certs.directory", "Folder=certs.directory:CertificateDirectory"),
    "client.async_sockets": ("client.transport.async_sockets",),
    "client.asynchronous": ("client.runtime.asynchronous",),
    "client.certificates": ("client.transport.certificates",),
    "client.changes": ("client.undo.changes",),
    "client.channels": ("client.transport.grpcio_channels",),
    "client.continuity": ("client.watches.continuity",),
    "client.diagnosis": ("client.transport.diagnosis",),
    "client.endpoints": ("client.transport.endpoints",),
    "client.errands": (
        "client.runtime.short_timeouts",
        "Errand=client.runtime.short_timeouts:BackgroundRequest",
    ),
    "client.expiring": ("client.leases.expiring",),
    "client.forks": ("client.transport.socket_link",),
    "client.history": ("client.watches.continuity", "History=client.watches.continuity:Continuity"),
    "client.lease": ("client.leases.lease",),
    "client.life": (
        "client.leases.states",
        "Event=client.leases.states:Occurrence",
        "Life=client.leases.states:LeaseStates",
    ),
    "client.lock": ("client.leases.lock",),
    "client.loop_thread": ("client.runtime.loop_thread",),
    "client.mirror": ("client.watches.mirror",),
    "client.past": ("client.undo.earlier_revisions",),
    "client.proxies": ("client.transport.proxies",),
    "client.revert": ("client.undo.revert",),
    "client.sockets": ("client.transport.sockets",),
    "client.srv": ("client.transport.srv",),
    "client.sync_or_async": ("client.runtime.sync_or_async",),
    "client.threads": ("client.runtime.threads",),
    "client.transport": ("client.transport.interfaces", "Event=client.transport.interfaces:Signal"),
    "client.transport.forks": ("client.transport.socket_link",),
    "client.waiting": ("client.runtime.waiting",),
    "client.watch": ("client.watches.watch",),
    "cluster.*": ("learn.cluster",),
    "cluster.elections": ("view.model.elections",),
    "cluster.events": ("local.logs", "view.model.events", "LogTail=local.logs:MemberLog"),
    "cluster.folder": ("learn.cluster.directory",),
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
    "cluster.web.server": ("view.web.server", "view.sources.member_client", "learn.cluster.page"),
    "commands": ("cli.overview",),
    "datadir.committed_state": ("datadir.keyspace.committed_state",),
    "datadir.lmdb_commit": ("datadir.keyspace.lmdb_commit",),
    "datadir.lmdb_file": ("datadir.keyspace.lmdb_file",),
    "datadir.lmdb_store": ("datadir.keyspace.lmdb_store", "datadir.keyspace.rewriting"),
    "datadir.packing": ("datadir.keyspace.packing",),
    "datadir.room": ("datadir.space", "NoRoomError=datadir.space:OutOfSpaceError"),
    "datadir.store_committer": ("datadir.keyspace.store_committer",),
    "datadir.uncommitted": ("datadir.keyspace.uncommitted",),
    "embed.folder": (
        "embed.directory",
        "Folder=embed.directory:MemberDirectory",
        "Settings=embed.directory:EmbedSettings",
    ),
    "etcdctl_py.backups.*": ("tools.backup",),
    "etcdctl_py.cbor": ("cli.keys.cbor",),
    "etcdctl_py.cli": ("run_tool=cli.invocation:run_tool", "TOOLS_ROOT=cli.invocation:TOOLS_ROOT"),
    "etcdctl_py.cluster": ("cli.cluster",),
    "etcdctl_py.command": ("cli.command",),
    "etcdctl_py.command_lines": ("cli.command_lines",),
    "etcdctl_py.commands.backup": ("tools.backup.command",),
    "etcdctl_py.commands.doctor": ("tools.doctor.command",),
    "etcdctl_py.commands.du": ("tools.du.command",),
    "etcdctl_py.commands.help": ("cli.help",),
    "etcdctl_py.commands.history": ("tools.undo.history",),
    "etcdctl_py.commands.revert": ("tools.undo.revert",),
    "etcdctl_py.commands.top": ("tools.top",),
    "etcdctl_py.console": ("cli.console",),
    "etcdctl_py.doctor.*": ("tools.doctor",),
    "etcdctl_py.du.*": ("tools.du",),
    "etcdctl_py.endpoints": ("cli.cluster",),
    "etcdctl_py.failure": ("cli.failure",),
    "etcdctl_py.flags": ("cli.flags",),
    "etcdctl_py.kubernetes": ("cli.keys.kubernetes",),
    "etcdctl_py.mistakes": ("cli.mistakes",),
    "etcdctl_py.options": ("cli.options",),
    "etcdctl_py.output": ("cli.output",),
    "etcdctl_py.roots": ("cli.keys.roots",),
    "etcdctl_py.selection": ("cli.keys.selection",),
    "etcdctl_py.source": ("tools.undo.source",),
    "etcdctl_py.splits": ("cli.splits",),
    "etcdctl_py.survey": ("tools.du.reading",),
    "etcdctl_py.usage": ("tools.du.totals",),
    "etcdctl_py.values": ("cli.keys.values",),
    "etcdutl": ("tools.migrate.etcdutl.__main__",),
    "fetch": ("common.fetch",),
    "gotext": ("common.gotext",),
    "histogram": ("common.histogram",),
    "lab.*": ("learn.lab",),
    "lab.drills.plane": ("learn.lab.drills.kubernetes", "Plane=learn.lab.drills.kubernetes:DrillKubernetes"),
    "lab.launch": (),
    "lab.plan": ("learn.lab.settings", "Plan=learn.lab.settings:LabSettings"),
    "lab.plane": ("learn.lab.installation", "Plane=learn.lab.installation:Installation"),
    "lab.tail": ("local.logs",),
    "learn.cluster.folder": ("learn.cluster.directory",),
    "member.alarms": ("member.maintenance.alarms",),
    "member.bootstrap": ("member.start.bootstrap",),
    "member.catch_up": ("member.start.catch_up",),
    "member.compaction": ("member.maintenance.compaction",),
    "member.comparison": ("member.maintenance.corruption_checks",),
    "member.defragmentation": ("member.maintenance.defragmentation",),
    "member.figures": ("member.monitoring.counters",),
    "member.healer": ("member.healing.healer",),
    "member.healing": ("member.healing.decisions",),
    "member.history": ("member.monitoring.recent_events",),
    "member.housekeeping": (
        "member.maintenance.own_proposals",
        "Housekeeping=member.maintenance.own_proposals:OwnProposals",
    ),
    "member.identity": ("member.identity.ids",),
    "member.identity.old_copies": ("member.identity.stale_directories",),
    "member.identity_rules": ("member.identity.rules",),
    "member.introduction": ("member.identity.introduction",),
    "member.last_words": ("member.identity.stop_messages",),
    "member.lease_deadlines": ("member.leases.deadlines",),
    "member.log_summary": ("member.identity.log_summary",),
    "member.membership": ("member.membership.member_list",),
    "member.membership_changes": ("member.membership.changes",),
    "member.monitoring.figures": ("member.monitoring.counters",),
    "member.moving": ("member.identity.new_address",),
    "member.primary_lessor": ("member.leases.primary_lessor",),
    "member.recognition": ("member.identity.recognition",),
    "member.remedies": ("member.identity.remedies",),
    "member.report": ("member.monitoring.report",),
    "member.restore": ("member.start.restore",),
    "migrate.*": ("tools.migrate",),
    "migrate.bolt": ("etcd_files.bolt",),
    "migrate.bolt.meta": ("etcd_files.bolt.meta",),
    "migrate.bolt.pages": ("etcd_files.bolt.pages",),
    "migrate.bolt.reader": ("etcd_files.bolt.reader",),
    "migrate.bolt.writer": ("etcd_files.bolt.writer",),
    "migrate.packed": ("etcd_files.packed", "etcd_files.directory"),
    "migrate.snapshot": ("etcd_files.snapshot",),
    "migrate.snapshot.changed_store": ("etcd_files.snapshot.changed_store",),
    "migrate.snapshot.contents": ("etcd_files.snapshot.contents",),
    "migrate.snapshot.export": ("etcd_files.snapshot.export",),
    "migrate.snapshot.restore": ("tools.migrate.restore", "etcd_files.snapshot.importing"),
    "migrate.snapshot.status": ("etcd_files.snapshot.status",),
    "migrate.takeover": ("etcd_files",),
    "migrate.takeover.*": ("tools.migrate.in_place",),
    "migrate.takeover.entries": ("etcd_files.log.entries",),
    "migrate.takeover.etcd_files": ("tools.migrate.in_place.reading",),
    "migrate.takeover.membership": ("etcd_files.log.membership",),
    "migrate.takeover.wal": ("etcd_files.log.wal",),
    "open.*": ("tools.open",),
    "past": ("tools.open", "PastError=etcd_files:FilesError"),
    "past.command": ("tools.open.command", "tools.replay.command_line"),
    "past.continuity": ("tools.open.continuity",),
    "past.databases": ("tools.open.databases", "etcd_files.directory"),
    "past.description": ("tools.open.description",),
    "past.etcd_rules": ("tools.replay.etcd_rules", "etcd_files.versions"),
    "past.evidence": ("tools.open.evidence",),
    "past.log": ("tools.replay.log", "etcd_files.directory"),
    "past.opening": ("tools.open.opening",),
    "past.partial": ("tools.open.partial",),
    "past.replay": ("tools.replay.replay",),
    "past.serving": ("tools.open.serving",),
    "past.verdict": ("tools.open.verdict",),
    "past.writes": ("tools.replay.writes",),
    "playground.*": ("learn.playground",),
    "program": ("common.program",),
    "progress": ("common.progress",),
    "replay.*": ("tools.replay",),
    "rescue.*": ("tools.rescue",),
    "rescue.reading.files": ("etcd_files.salvage.files",),
    "rescue.reading.pages": ("etcd_files.salvage.pages",),
    "server.assembly": ("server.config.assembly",),
    "server.bootstrap": ("server.start.bootstrap", "server.start.by_flags", "server.start.placement"),
    "server.calls": ("server.network.calls",),
    "server.client_listeners": ("server.start.client_listeners",),
    "server.connections": ("server.network.connections",),
    "server.delays": ("server.reporting.delays",),
    "server.descriptors": ("server.network.descriptors",),
    "server.keyspace.backpressure": ("member.backpressure",),
    "server.keyspace.replacement": ("server.start.replacement",),
    "server.keyspace_replacement": ("server.start.replacement",),
    "server.listener": ("server.network.listener",),
    "server.log": ("server.reporting.log", "Event=server.reporting.log:LogEvent"),
    "server.maintenance": ("server.keyspace.maintenance",),
    "server.names": ("server.network.names",),
    "server.narration": ("server.reporting.narration",),
    "server.network.client_listeners": ("server.start.client_listeners",),
    "server.readiness": ("server.start.readiness",),
    "server.remedies": ("server.config.remedies",),
    "server.reporting.early_warnings": ("server.start.early_warnings",),
    "server.self_heal": ("server.start.self_heal",),
    "server.shortage": ("server.keyspace.shortage",),
    "server.snapshot_exchange": ("server.keyspace.snapshot_exchange",),
    "server.snapshot_stream": ("server.keyspace.snapshot_stream",),
    "server.sockets": ("server.network.sockets",),
    "server.start.assembly": ("server.config.assembly",),
    "server.start.remedies": ("server.config.remedies",),
    "server.statefulset": ("server.start.statefulset",),
    "server.storage": (),
    "server.storage.committed_state": ("datadir.keyspace.committed_state",),
    "server.storage.data_dir": (
        "datadir.directory",
        "datadir.layout",
        "DataFolder=datadir.directory:DataDirectory",
        "DataFolderError=datadir.directory:DataDirectoryError",
    ),
    "server.storage.disk": ("datadir.disk",),
    "server.storage.lmdb_file": ("datadir.keyspace.lmdb_file",),
    "server.storage.lmdb_store": ("datadir.keyspace.lmdb_store", "datadir.keyspace.lmdb_commit"),
    "server.storage.log_writer": ("datadir.log_writer",),
    "server.storage.snapshots": ("server.keyspace.snapshot_exchange",),
    "server.storage.store_committer": ("datadir.keyspace.store_committer",),
    "server.storage.syncs": ("datadir.syncs",),
    "server.storage.uncommitted": ("datadir.keyspace.uncommitted",),
    "server.tls.self_signed": ("server.start.self_signed",),
    "server.upkeep": ("server.start.early_warnings", "Upkeep=server.start.early_warnings:EarlyWarnings"),
    "sim.access": ("sim.checkers.access",),
    "sim.administrators": ("sim.clients.administrators",),
    "sim.aimed_faults": ("sim.faults.aimed_faults",),
    "sim.answers": ("sim.checkers.answers",),
    "sim.client_network": ("sim.programs.client_network",),
    "sim.clients": ("sim.clients.client",),
    "sim.credentials": ("sim.clients.credentials",),
    "sim.disk": ("sim.cluster.disk",),
    "sim.faults": ("sim.faults.random_faults",),
    "sim.leases": ("sim.clients.leases",),
    "sim.locks": ("sim.clients.locks",),
    "sim.membership": ("sim.checkers.membership",),
    "sim.message_rules": ("sim.checkers.message_rules",),
    "sim.mix_ups": ("sim.faults.mix_ups",),
    "sim.model": ("sim.checkers.model",),
    "sim.network": ("sim.cluster.network",),
    "sim.operators": ("sim.faults.operators",),
    "sim.opportunists": ("sim.clients.opportunists",),
    "sim.persistence": ("sim.cluster.persistence",),
    "sim.pods": ("sim.cluster.pods",),
    "sim.process": ("sim.cluster.process",),
    "sim.programs": ("sim.programs.simulated_cluster",),
    "sim.raft_checker": ("sim.checkers.raft_checker",),
    "sim.server": ("sim.cluster.server",),
    "sim.statefulset": ("sim.faults.statefulset",),
    "sim.users": ("sim.checkers.users",),
    "sim.virtual_thread": ("sim.programs.virtual_thread",),
    "sim.virtual_time": ("sim.programs.virtual_time",),
    "sim.watches": ("sim.clients.watches",),
    "sim.workload": ("sim.clients.workload",),
    "storage.keyspace.past_keys": (
        "storage.keyspace.earlier_keys",
        "PastKeys=storage.keyspace.earlier_keys:EarlierKeys",
    ),
    "system": ("common.system",),
    "tasks": ("common.tasks",),
    "tools.migrate.takeover.*": ("tools.migrate.in_place",),
    "urls": ("common.urls",),
    "version": ("common.version",),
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
    "wire": ("common.wire",),
}


def full_path(path: str) -> str:
    """Returns the import path for a path in the table."""
    return path if path.startswith("etcdctl_py.") else f"miniraft.{path}"


def forward(path: str) -> Callable[[str], object]:
    """Returns a module `__getattr__` that finds the names which have moved out of the module `path`."""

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


def _in_moved_package(path: str) -> ModuleSpec | None:
    """Returns today's module if the path is in a package that has moved as a whole."""
    below = package = path.removeprefix("miniraft.")
    while package and f"{package}.*" not in MOVED:
        package = package.rpartition(".")[0]
    if not package:
        return None
    from importlib.util import find_spec

    try:
        return find_spec(full_path(MOVED[f"{package}.*"][0]) + below.removeprefix(package))
    except ModuleNotFoundError:  # its parent had left the package before
        return None


def _rows(path: str) -> tuple[str, ...]:
    rows = MOVED.get(path.removeprefix("miniraft."), ())
    today = _in_moved_package(path)
    return rows if today is None else (today.name.removeprefix("miniraft."), *rows)


def _contents(path: str) -> dict[str, object]:
    from importlib import import_module

    names: dict[str, object] = {}
    for row in reversed(_rows(path)):
        earlier, _, place = row.rpartition("=")
        home, _, name = place.partition(":")
        found = vars(import_module(full_path(home)))
        names |= {earlier: found[name]} if earlier else found
    return {name: value for name, value in names.items() if not name.startswith("__")}


class Importer:
    """Imports the earlier paths. Python asks it last, when it has found no file."""

    def find_spec(self, path: str, *_where: object, **_named: object) -> ModuleSpec | None:
        """Returns a module spec if `path` is an earlier import path that has moved, else None."""
        below = path.removeprefix("miniraft.")
        if full_path(below) != path:
            return None
        today = _in_moved_package(path)
        if today is None and below not in MOVED:
            return None
        from importlib.machinery import ModuleSpec

        is_package = any(other.startswith(f"{below}.") for other in MOVED)
        is_package |= today is not None and today.submodule_search_locations is not None
        return ModuleSpec(path, self, is_package=is_package)  # type: ignore[arg-type]

    def get_code(self, path: str) -> CodeType:
        """Returns what `python -m` runs for an earlier path."""
        program = f"import runpy; runpy.run_module({full_path(_rows(path)[0])!r}, {{}}, '__main__', True)"
        return compile(program, path, "exec")

    def create_module(self, _spec: ModuleSpec) -> None:
        """Returns None, so that Python creates the module in its default way."""

    def exec_module(self, module: ModuleType) -> None:
        """Fills the module of an earlier path with the names from where its contents are now."""
        vars(module).update(_contents(module.__name__))
