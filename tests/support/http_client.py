"""Plain HTTP/1.1 requests, as curl would send them."""

import base64
import http.client
import json as json_module
from contextlib import closing, contextmanager
from dataclasses import dataclass

from tests.support.patience import PATIENCE_SECONDS


@dataclass
class Answer:
    """A whole response; header names in lower case."""

    status: int
    headers: dict
    body: bytes

    @property
    def text(self):
        return self.body.decode()

    @property
    def json(self):
        return json_module.loads(self.body)


def fetch(address, method, path, body=None, headers=None):
    """Sends one request over a new connection."""
    with _response(address, method, path, body, headers) as response:
        answer_headers = {name.lower(): value for name, value in response.getheaders()}
        return Answer(response.status, answer_headers, response.read())


def first_line(address, path, value):
    """POSTs a JSON value, and returns the first line of a response that may never end, decoded."""
    with _response(address, "POST", path, json_module.dumps(value).encode(), None) as response:
        return json_module.loads(response.readline())


@contextmanager
def _response(address, method, path, body, headers):
    host, port = address.rsplit(":", 1)
    with closing(http.client.HTTPConnection(host, int(port), timeout=PATIENCE_SECONDS)) as connection:
        connection.request(method, path, body, headers or {})
        yield connection.getresponse()


def post(address, path, value=None, headers=None):
    """POSTs a JSON value, or raw bytes."""
    body = value if isinstance(value, bytes) else json_module.dumps({} if value is None else value).encode()
    return fetch(address, "POST", path, body, headers)


def encoded(raw):
    """Returns bytes in base64, as the gateway encodes them."""
    return base64.b64encode(raw).decode()
