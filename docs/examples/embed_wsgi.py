r"""Three instances of a web service, of which one writes a report every second: docs/programming/embed.md.

uWSGI requires --lazy-apps or --py-call-uwsgi-fork-hooks: by default it forks without telling Python, so
threaded workers can hang and ignore SIGTERM. Also pass --skip-atexit-teardown, which skips `atexit`
functions. Otherwise a worker that is stopped while it starts a thread may hang for a minute. In a virtual
environment, with NAME, MEMBERS and SECRET set:

    uwsgi --master --processes 2 --lazy-apps --enable-threads --die-on-term --skip-atexit-teardown \
        --virtualenv "$VIRTUAL_ENV" --http-socket 127.0.0.1:8001 --module embed_wsgi:app
"""

import logging
import os
import threading
import time
from wsgiref.types import StartResponse, WSGIEnvironment

from miniraft.client import Client, EtcdError, put
from miniraft.embed import EmbeddedEtcd

NAME = os.environ["NAME"]
MEMBERS = os.environ["MEMBERS"]

logging.basicConfig(level=logging.INFO)
log = logging.getLogger("service")
etcd = EmbeddedEtcd[Client](f"data-{NAME}", name=NAME, members=MEMBERS, secret=os.environ["SECRET"])
etcd.start()


def report_while_elected() -> None:
    """Runs in every instance. All but the leader wait in `campaign`."""
    while True:
        try:
            with etcd.client.election("reporter").campaign(NAME, ttl=5) as leadership:
                while not leadership.wait_lost(1):
                    report = f"{NAME} at {time.strftime('%X')}"
                    etcd.client.transaction(if_=[leadership.held], then=[put("report", report)])
        except EtcdError as error:
            log.warning("no report: %s", error)
            time.sleep(1)


threading.Thread(target=report_while_elected, daemon=True).start()


def app(_request: WSGIEnvironment, respond: StartResponse) -> list[bytes]:
    """Shows the last report, whichever instance has written it."""
    try:
        report = etcd.client.get("report")
        status, text = "200 OK", f"report by {report.text}" if report else "no report yet"
    except EtcdError as error:
        log.warning("no answer: %s", error)
        status, text = "503 Service Unavailable", "try again later"
    respond(status, [("Content-Type", "text/plain")])
    return [f"{text}\n".encode()]
