"""Asks a member for all that it stores. Uses the JSON API, which is the same in every release."""

import base64
import json
import socket
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlsplit

from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

PASSWORDS = {"root": "root's password", "alice": "alice's password", "bob": "bob's password"}
EVERYTHING = {"key": b"\0", "range_end": b"\0"}


class Caller:
    """Sends requests to one member, as a user or anonymously."""

    def __init__(self, url, user=None):
        self._url = url
        self._headers = {}
        if user:
            token = self("auth/authenticate", name=user, password=PASSWORDS[user])["token"]
            self._headers = {"Authorization": token}

    def __call__(self, path, /, **fields):
        """Returns the response. Raises OSError, also if the member refuses the request."""
        body = json.dumps(fields, default=lambda value: base64.b64encode(value).decode())
        with closing(HTTPConnection(urlsplit(self._url).netloc, timeout=PATIENCE_SECONDS)) as connection:
            connection.request("POST", f"/v3/{path}", body.encode(), self._headers)
            response = connection.getresponse()
            text = response.read()
        if response.status != 200:
            raise OSError(f"{path}: {text}")
        return json.loads(text)


def url_when_up(member):
    """Waits until a `MemberProcess` serves clients, and returns its URL."""

    def is_up():
        assert member.process.poll() is None, member.log()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", int(member.client.rpartition(":")[2]))) == 0

    until(is_up, member.log)
    return f"http://{member.client}"


def data_of(url):
    """Returns history, leases, users and roles: what a snapshot has to keep as well."""
    ask = Caller(url, "root")
    revision = int(ask("kv/range", key=b"any")["header"]["revision"])
    hashed = ask("maintenance/hashkv", revision=revision)
    leases = sorted(lease["ID"] for lease in ask("lease/leases").get("leases", ()))
    statuses = [ask("lease/timetolive", ID=lease, keys=True) for lease in leases]
    users = ask("auth/user/list")["users"]
    roles = ask("auth/role/list")["roles"]
    for user in users:
        Caller(url, user)  # the password is still valid
    return {
        "revision": revision,
        "hash": hashed["hash"],
        "history": {
            str(past): ask("kv/range", revision=past, **EVERYTHING).get("kvs")
            for past in range(int(hashed["compact_revision"]), revision + 1)
        },
        "leases": {
            status["ID"]: [status["grantedTTL"], sorted(status.get("keys", ()))] for status in statuses
        },
        "users": {user: ask("auth/user/get", name=user).get("roles") for user in users},
        "roles": {role: ask("auth/role/get", role=role).get("perm") for role in roles},
        "auth revision": ask("auth/status")["authRevision"],
    }


def membership_of(url):
    """Returns the ids of the cluster and of this member, and the members."""
    answer = Caller(url, "root")("cluster/member/list", linearizable=True)
    members = {
        member["ID"]: [member["peerURLs"], member.get("isLearner", False)] for member in answer["members"]
    }
    return [answer["header"]["cluster_id"], answer["header"]["member_id"], members]
