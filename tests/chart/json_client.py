"""Runs in a pod: logs in with JSON and no certificate, as APISIX does. Prints the status of three puts."""

import base64
import json
import ssl
import sys
from urllib.error import HTTPError
from urllib.request import Request, urlopen

url, user, password = sys.argv[1:]
context = ssl.create_default_context(cafile="/certs/client/ca.crt")


def post(path, headers, **body):
    return urlopen(
        Request(f"{url}/v3/{path}", json.dumps(body).encode(), headers), context=context, timeout=60
    )


def put(key, **headers):
    try:
        return post("kv/put", headers, key=base64.b64encode(key).decode()).status
    except HTTPError as error:
        return error.code


token = json.load(post("auth/authenticate", {}, name=user, password=password))["token"]
print(put(b"shop/a", Authorization=token), put(b"other", Authorization=token), put(b"shop/a"))
