"""A process that looks like an earlier release from outside: flags, status, member list, a log of elections.

It leads when its peer port is the lowest that answers. It stores nothing and replicates nothing.
"""

import asyncio
import json
import sys
from datetime import UTC, datetime
from urllib.parse import urlsplit

from miniraft.errors import Code, EtcdError
from miniraft.pb.rpc_pb2 import Member, MemberListResponse, ResponseHeader, StatusResponse
from miniraft.server.network.calls import ServedCall
from miniraft.server.network.listener import Listener
from miniraft.server.tls.context import TlsOptions

FLAGS = dict(word.removeprefix("--").partition("=")[::2] for word in sys.argv[1:])
NAME = FLAGS["name"]
PEERS = [
    (name, urlsplit(url).port)
    for name, _, url in (part.partition("=") for part in FLAGS["initial-cluster"].split(","))
]
state = {"leader": 0, "term": 1}


def log(level, message, **fields):
    time = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    print(
        json.dumps({"level": level, "ts": time, "caller": "stub:1", "msg": message, **fields}),
        file=sys.stderr,
    )


async def answers(port):
    try:
        _, writer = await asyncio.wait_for(asyncio.open_connection("127.0.0.1", port), 0.2)
    except (OSError, TimeoutError):
        return False
    writer.close()
    return True


async def elect():
    while True:
        alive = [number for number, (_, port) in enumerate(PEERS, 1) if await answers(port)]
        leader = alive[0] if len(alive) > len(PEERS) // 2 else 0
        if leader != state["leader"]:
            state["leader"] = leader
            if leader:
                state["term"] += 1
                log("info", f"follows {PEERS[leader - 1][0]}, leader of term {state['term']}", logger="raft")
        await asyncio.sleep(0.1)


class Service:
    """Answers most calls with its status; the header is the same field in all response types."""

    max_message_bytes = 1000

    def open_stream(self, connection, stream_id, head):
        handlers = {"Observe": refuse, "MemberList": send_members}
        return ServedCall(
            connection, stream_id, head, handlers.get(head.path.rpartition("/")[2], send_status)
        )

    def stop(self):
        pass


async def refuse(_call):
    raise EtcdError(Code.UNIMPLEMENTED, "unknown service")


async def send_members(call):
    await call.read()
    members = [
        Member(ID=number, name=name, clientURLs=["unix://stub"]) for number, (name, _) in enumerate(PEERS, 1)
    ]
    call.send_message(MemberListResponse(members=members).SerializeToString())


async def send_status(call):
    await call.read()
    number = [name for name, _ in PEERS].index(NAME) + 1
    status = StatusResponse(
        header=ResponseHeader(member_id=number, revision=7),
        leader=state["leader"],
        raftTerm=state["term"],
        raftAppliedIndex=12,
        dbSize=4096,
    )
    call.send_message(status.SerializeToString())


async def main():
    files = {
        name: FLAGS.get(name.replace("_", "-"), "") for name in ("cert_file", "key_file", "trusted_ca_file")
    }
    tls = TlsOptions(**files, require_client_certificate=True) if files["cert_file"] else None
    await Listener(Service(), [FLAGS["listen-client-urls"]], tls).start()
    peer = urlsplit(FLAGS["listen-peer-urls"])
    await asyncio.start_server(lambda _, writer: writer.close(), peer.hostname, peer.port)
    log("info", "ready to serve client requests")
    log("info", "heard from no leader", logger="raft")
    await elect()


asyncio.run(main())
