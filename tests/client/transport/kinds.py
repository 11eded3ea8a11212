"""The transports for which a test is repeated."""

from functools import partial

from miniraft.client import Client
from tests.client.clusters import BlockingAsyncClient

OWN = {"Client": Client, "AsyncClient": BlockingAsyncClient}
ALL = OWN | {f"{name}-grpcio": partial(kind, transport="grpcio") for name, kind in OWN.items()}
