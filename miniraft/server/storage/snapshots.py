"""The former path of `miniraft.server.snapshot_exchange`."""

from miniraft.server.snapshot_exchange import SnapshotExchange

__all__ = ["SnapshotExchange"]
