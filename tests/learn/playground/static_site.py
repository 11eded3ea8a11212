"""Serves the playground's files on loopback."""

import contextlib
import threading
from functools import partial
from http.server import ThreadingHTTPServer

from miniraft.learn.playground.command import Files


@contextlib.contextmanager
def serving(directory, handler=Files):
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(handler, directory=directory)) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/"
        finally:
            server.shutdown()
            thread.join()
