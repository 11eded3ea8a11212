"""Translates etcd's log entries into miniraft's, one for one.

Raft takes an equal index and term to mean an equal entry, and each member translates its own log. The result
therefore depends only on the entry and on settings that the members share, never on a member's state or on
chance. An entry with nothing to apply becomes an empty one.

Entries are requests, not results. They keep their user, so that a request that etcd refused when it applied
it, for a permission, a lease or an alarm, is refused here too.
"""

from __future__ import annotations

import base64
import hashlib
import json
import re
from typing import NamedTuple

import bcrypt
from google.protobuf.message import DecodeError

from miniraft.etcd_files import UnusableError
from miniraft.member.commands import RequestKind
from miniraft.member.proposals import encode_proposal
from miniraft.pb import etcd_files_pb2 as etcd
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.log_pb2 import ConfigChange, ProposalHeader, PublishMember
from miniraft.raft.entry import Entry, EntryKind

_NO_REQUEST_ID = 0  # no client is waiting
_SAME_REQUEST: dict[str, int] = {
    "put": RequestKind.PUT,
    "delete_range": RequestKind.DELETE_RANGE,
    "txn": RequestKind.TXN,
    "compact": RequestKind.COMPACT,
    "lease_grant": RequestKind.LEASE_GRANT,
    "lease_revoke": RequestKind.LEASE_REVOKE,
    "alarm": RequestKind.ALARM,
    "lease_checkpoint": RequestKind.LEASE_CHECKPOINT,
    "auth_enable": RequestKind.AUTH_ENABLE,
    "auth_disable": RequestKind.AUTH_DISABLE,
    "user_add": RequestKind.USER_ADD,
    "user_delete": RequestKind.USER_DELETE,
    "user_change_password": RequestKind.USER_CHANGE_PASSWORD,
    "user_grant_role": RequestKind.USER_GRANT_ROLE,
    "user_revoke_role": RequestKind.USER_REVOKE_ROLE,
    "role_add": RequestKind.ROLE_ADD,
    "role_delete": RequestKind.ROLE_DELETE,
    "role_grant_permission": RequestKind.ROLE_GRANT_PERMISSION,
    "role_revoke_permission": RequestKind.ROLE_REVOKE_PERMISSION,
}  # The others are reads, logins (tokens end with a restart), and etcd's versions.
_CHANGES = {
    etcd.Change.ADD_VOTER: ConfigChange.ADD_VOTER,
    etcd.Change.ADD_LEARNER: ConfigChange.ADD_LEARNER,
    etcd.Change.REMOVE: ConfigChange.REMOVE,
    etcd.Change.UPDATE: ConfigChange.UPDATE,
}
_V2_METHODS = {b"PUT", b"POST", b"DELETE", b"GET", b"QGET", b"HEAD", b"SYNC"}
_V2_ATTRIBUTES = re.compile(rb"/0/members/([0-9a-f]{1,16})/attributes")
_V2_KEYS = b"/1/"
_MALFORMED = (AttributeError, DecodeError, KeyError, TypeError, ValueError)

_MAX_PASSWORD_BYTES = 72  # bcrypt ignores the rest
_SALT_BYTES = 16
_LETTERS = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"
_TO_BCRYPT_BASE64 = bytes.maketrans(_LETTERS + b"+/", b"./" + _LETTERS)


class ApplySettings(NamedTuple):
    """The flags that etcd consults when it applies an entry. The defaults are etcd's."""

    min_lease_ttl_seconds: int = 2
    bcrypt_cost: int = 10
    max_learners: int = 1


def translate(entry: Entry, settings: ApplySettings) -> Entry:
    """Returns miniraft's entry for one of etcd's. Raises UnusableError."""
    if entry.kind == EntryKind.CONFIG_CHANGE:
        return entry._replace(data=change_in(entry).SerializeToString())
    try:
        return entry._replace(data=_proposal(entry, settings))
    except _MALFORMED as error:
        raise _unreadable(entry, error) from None


def change_in(entry: Entry) -> ConfigChange:
    """Returns the change in one of etcd's membership entries. Raises UnusableError."""
    try:
        change = etcd.Change.FromString(entry.data)
        member = json.loads(change.member or b"{}")
        return ConfigChange(
            kind=ConfigChange.PROMOTE if member.get("isPromote") else _CHANGES[change.kind],
            member_id=change.member_id,
            name=member.get("name"),
            peer_urls=member.get("peerURLs"),
            client_urls=member.get("clientURLs"),
        )
    except _MALFORMED as error:
        raise _unreadable(entry, error) from None


def publication_in(entry: Entry) -> PublishMember | None:
    """Returns the name and client URLs that a member publishes in a normal entry. Raises UnusableError.

    Returns None if the entry is about something else.
    """
    try:
        return _publication(entry, etcd.Request.FromString(entry.data))
    except _MALFORMED as error:
        raise _unreadable(entry, error) from None


def writes_v2_key(entry: Entry) -> bool:
    """Whether a client of the v2 API writes a key in this entry."""
    if entry.kind != EntryKind.NORMAL or _V2_KEYS not in entry.data:
        return False
    try:
        v2 = _v2_request(entry, etcd.Request.FromString(entry.data))
    except DecodeError as error:
        raise _unreadable(entry, error) from None
    return v2.method in (b"PUT", b"POST") and v2.path.startswith(_V2_KEYS)


def _proposal(entry: Entry, settings: ApplySettings) -> bytes:
    if entry.kind != EntryKind.NORMAL:
        raise ValueError(f"it is of the unknown kind {entry.kind}")
    request = etcd.Request.FromString(entry.data)
    if (published := _publication(entry, request)) is not None:
        return encode_proposal(_NO_REQUEST_ID, RequestKind.PUBLISH_MEMBER, published.SerializeToString())
    if not entry.data or request.HasField("v2"):
        return b""
    name = request.WhichOneof("request")
    if name is None:
        raise ValueError("it holds a request that etcd 3.4 to 3.7 do not have")
    kind = _SAME_REQUEST.get(name)
    if kind is None:
        return b""
    body: bytes = getattr(request, name)
    if kind == RequestKind.ALARM and rpc.AlarmRequest.FromString(body).action == rpc.AlarmRequest.GET:
        return b""
    if kind == RequestKind.LEASE_GRANT:  # etcd raises a short TTL when it applies, miniraft when it proposes
        grant = rpc.LeaseGrantRequest.FromString(body)
        grant.TTL = max(grant.TTL, settings.min_lease_ttl_seconds)
        body = grant.SerializeToString()
    elif kind in (RequestKind.USER_ADD, RequestKind.USER_CHANGE_PASSWORD):
        body = _without_clear_password(entry, kind, body, settings.bcrypt_cost)
    header = ProposalHeader(username=request.header.username, auth_revision=request.header.auth_revision)
    return encode_proposal(_NO_REQUEST_ID, kind, body, header.SerializeToString())


def _v2_request(entry: Entry, request: etcd.Request) -> etcd.V2Request:
    return etcd.V2Request.FromString(entry.data if request.v2 in _V2_METHODS else request.v2)


def _publication(entry: Entry, request: etcd.Request) -> PublishMember | None:
    if request.HasField("v2"):  # up to etcd 3.5
        v2 = _v2_request(entry, request)
        path = _V2_ATTRIBUTES.fullmatch(v2.path)
        if path is None or v2.method != b"PUT":
            return None
        fields = json.loads(v2.value)
        return PublishMember(
            member_id=int(path[1], 16), name=fields.get("name"), client_urls=fields.get("clientURLs")
        )
    if not request.HasField("publication"):
        return None
    member_id, attributes = request.publication.member_id, request.publication.attributes
    return PublishMember(member_id=member_id, name=attributes.name, client_urls=attributes.client_urls)


def _without_clear_password(entry: Entry, kind: int, body: bytes, cost: int) -> bytes:
    """Returns a user request with its password replaced by a hash. etcd 3.4 logs passwords in clear text.

    `body` is the encoded request, `kind` its RequestKind, and `cost` bcrypt's.
    """
    request: rpc.AuthUserAddRequest | rpc.AuthUserChangePasswordRequest
    if kind == RequestKind.USER_ADD:
        request = rpc.AuthUserAddRequest.FromString(body)
        has_password = not request.options.no_password
    else:
        request = rpc.AuthUserChangePasswordRequest.FromString(body)
        has_password = bool(request.password)
    password, request.password = request.password.encode()[:_MAX_PASSWORD_BYTES], ""
    if has_password and not request.hashedPassword:
        # The salt must be the same on all members, and must not reveal the password. etcd's request id has
        # the member and the time in it.
        request_id = etcd.Request.FromString(entry.data).header.id
        unique = hashlib.sha256(f"{request_id} {entry.term} {entry.index}".encode()).digest()[:_SALT_BYTES]
        salt = b"$2a$%02d$%s" % (cost, base64.b64encode(unique).translate(_TO_BCRYPT_BASE64).rstrip(b"="))
        request.hashedPassword = base64.b64encode(bcrypt.hashpw(password, salt)).decode()
    return request.SerializeToString()


def _unreadable(entry: Entry, error: Exception) -> UnusableError:
    return UnusableError(f"log entry {entry.index} cannot be read: {error}")
