"""The service of embed_wsgi.py with asyncio. A framework takes `lifespan` as it is."""

import asyncio
import logging
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

from miniraft.client import AsyncClient, EtcdError, put
from miniraft.embed import EmbeddedEtcd

NAME = os.environ["NAME"]
MEMBERS = os.environ["MEMBERS"]

Message = dict[str, Any]
logging.basicConfig(level=logging.INFO)
log = logging.getLogger("service")


async def report_while_elected(client: AsyncClient) -> None:
    """Runs in every worker. All but the leader wait in `campaign`."""
    while True:
        try:
            async with client.election("reporter").campaign(NAME, ttl=5) as leadership:
                while not await leadership.wait_lost(1):
                    report = f"{NAME} at {time.strftime('%X')}"
                    await client.transaction(if_=[leadership.held], then=[put("report", report)])
        except EtcdError as error:
            log.warning("no report: %s", error)
            await asyncio.sleep(1)


@asynccontextmanager
async def lifespan(_app: object) -> AsyncIterator[dict[str, AsyncClient]]:
    """Runs the member and the job for as long as the worker serves."""
    async with EmbeddedEtcd(f"data-{NAME}", name=NAME, members=MEMBERS, secret=os.environ["SECRET"]) as etcd:
        job = asyncio.create_task(report_while_elected(etcd.client))
        try:
            yield {"client": etcd.client}
        finally:
            job.cancel()
            await asyncio.wait([job])


async def app(
    scope: Message, receive: Callable[[], Awaitable[Message]], send: Callable[[Message], Awaitable[None]]
) -> None:
    """Shows the last report, whichever instance has written it."""
    if scope["type"] == "lifespan":
        await receive()
        async with lifespan(app) as state:
            scope["state"].update(state)
            await send({"type": "lifespan.startup.complete"})
            await receive()
        await send({"type": "lifespan.shutdown.complete"})
        return
    client: AsyncClient = scope["state"]["client"]
    try:
        report = await client.get("report")
        status, text = 200, f"report by {report.text}" if report else "no report yet"
    except EtcdError as error:
        log.warning("no answer: %s", error)
        status, text = 503, "try again later"
    headers = [(b"content-type", b"text/plain")]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": f"{text}\n".encode()})
