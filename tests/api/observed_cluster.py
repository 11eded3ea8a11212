"""Three simulated members, and a viewer that observes one of them."""

from dataclasses import replace
from random import Random

from miniraft.api.direct import DirectStreamCall, DirectUnaryCall
from miniraft.pb import observer_pb2 as pb
from miniraft.pb import rpc_pb2 as rpc
from miniraft.sim.cluster.network import Network
from miniraft.sim.cluster.server import Servers
from miniraft.sim.options import CALM
from miniraft.sim.world import Scheduler, Trace, World

OBSERVE = "/miniraft.observer.Observer/Observe"


class Viewer:
    def __init__(self, server, metadata=None):
        self.responses, self.error, self.reads = [], None, True
        self.call = DirectStreamCall(server.process.api, OBSERVE, self._add, self._end, metadata, None, 2)
        self.call.add_request(b"")

    def _add(self, response):
        self.responses.append(pb.ObserveResponse.FromString(response))
        if self.reads:
            self.call.read()

    def _end(self, error):
        self.error = error

    @property
    def state(self):
        return self.responses[-1].state

    def events(self, kind):
        events = [event for response in self.responses for event in response.events]
        return [getattr(event, kind) for event in events if event.WhichOneof("what") == kind]


class ObservedCluster:
    def __init__(self):
        options, scheduler = replace(CALM, nodes=3), Scheduler()
        self.world = World(scheduler, Network(scheduler, Random(1), options), Trace(scheduler), options)
        Servers(self.world, 1).start_all()
        self.run(5)
        self.followers = [server for server in self.world.servers if not server.leads]
        (self.leader,) = [server for server in self.world.servers if server.leads]

    def run(self, seconds):
        self.world.scheduler.run_until(self.world.scheduler.now_us + int(seconds * 1e6))

    def ask(self, path, request, server=None, seconds=0.5, metadata=None):
        """Returns the response or the error, or None if there is neither yet."""
        answers = []
        DirectUnaryCall(
            (server or self.leader).process.api,
            path if path.startswith("/") else f"/etcdserverpb.{path}",
            request.SerializeToString(),
            lambda response, error: answers.append(error or response),
            metadata,
        )
        self.run(seconds)
        return answers[0] if answers else None

    def put(self, key, value=b"v", **how):
        return self.ask("KV/Put", rpc.PutRequest(key=key, value=value), **how)
