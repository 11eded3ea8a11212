"""A relay in front of a member, which can delay or hold back data, or act as an HTTP proxy."""

import contextlib
import queue
import socket
import threading
import time


class Relay:
    """Passes connections to `target`. With `proxy_answer`, it expects CONNECT first and answers with that."""

    def __init__(self, target, proxy_answer=None, *, round_trip_seconds=0):
        host, _, port = target.rpartition(":")
        self.target = host, int(port)
        self.proxy_answer = proxy_answer
        self._round_trip_seconds = round_trip_seconds
        self.requests = []  # the head of each CONNECT
        self.passing = threading.Event()  # while it is clear, responses are held back
        self.passing.set()
        self._ends = set()
        self._forgotten = set()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._accepting = threading.Thread(target=self._accept, daemon=True)
        self._accepting.start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        _shut_down(self._listener)
        self._accepting.join()
        self._listener.close()
        self.disconnect()
        self.passing.set()

    @property
    def connections(self):
        return len(self._ends)

    def disconnect(self):
        for end in self._ends.copy():
            _shut_down(end)

    def forget(self):
        """Silently drops the requests on all present connections, as a firewall does after a timeout."""
        self._forgotten = self._ends.copy()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                near = self._listener.accept()[0]
                self._ends.add(near)
                threading.Thread(target=self._serve, args=[near], daemon=True).start()

    def _serve(self, near):
        with contextlib.suppress(OSError), near, socket.create_connection(self.target) as far:
            for end in (near, far):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self.proxy_answer is None or self._tunnel(near):
                responses = threading.Thread(target=_copy, args=[far, near, self.passing.wait], daemon=True)
                responses.start()
                self._pass_requests(near, far)
                responses.join()
        self._ends.discard(near)

    def _pass_requests(self, near, far):
        _copy(near, far, lambda: near not in self._forgotten, self._round_trip_seconds)

    def _tunnel(self, near):
        head = b""
        while not head.endswith(b"\r\n\r\n") and (byte := near.recv(1)):
            head += byte
        self.requests.append(head.decode())
        near.sendall(self.proxy_answer)
        return b" 200 " in self.proxy_answer


def _copy(source, destination, may_pass, delay_seconds=0):
    with contextlib.suppress(OSError):
        for data in _delayed(source, delay_seconds) if delay_seconds else _chunks(source):
            if may_pass():
                destination.sendall(data)
    _shut_down(source)
    _shut_down(destination)


def _chunks(source):
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            yield data


def _delayed(source, seconds):
    """Yields each chunk some time after it has arrived. The delays overlap, as on a long link."""
    in_flight = queue.SimpleQueue()

    def receive():
        for data in _chunks(source):
            in_flight.put((time.monotonic() + seconds, data))
        in_flight.put(None)

    threading.Thread(target=receive, daemon=True).start()
    for due_at, data in iter(in_flight.get, None):
        time.sleep(max(due_at - time.monotonic(), 0))
        yield data


def _shut_down(end):
    with contextlib.suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)
