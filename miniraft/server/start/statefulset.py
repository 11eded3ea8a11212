"""Reads the size of a StatefulSet from Kubernetes' API server, as a pod does: with its service account."""

from __future__ import annotations

import json
import os
import ssl
from http import HTTPStatus
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import quote

from miniraft.fetch import Request

if TYPE_CHECKING:
    from pathlib import Path

MAX_REPLICAS = 32
_TIMEOUT_SECONDS = 2.0


class Size(NamedTuple):
    """The pods of a StatefulSet."""

    replicas: int  # 0 also if it is deleted, or being deleted
    running: int = 0  # with those that are still stopping


class UnknownSizeError(Exception):
    """The size cannot be read. The message says why, and what to do."""


def read_size(name: str, account: Path) -> Size:
    """Blocks. Reads the files of the service account each time, because its token is rotated.

    Raises UnknownSizeError.
    """
    host, port = os.environ.get("KUBERNETES_SERVICE_HOST"), os.environ.get("KUBERNETES_SERVICE_PORT", "443")
    if not host:
        raise UnknownSizeError("KUBERNETES_SERVICE_HOST is not set: --statefulset works only in a pod")
    try:
        token, namespace = ((account / file).read_text().strip() for file in ("token", "namespace"))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(account / "ca.crt")
    except (OSError, ValueError) as error:
        raise UnknownSizeError(
            f"cannot read token, namespace and ca.crt in {account} ({error}): give the pod a service account "
            "and automountServiceAccountToken, or correct --service-account-dir"
        ) from error
    if not (token.isascii() and token.isprintable()):  # the error of http.client would show it
        raise UnknownSizeError(f"{account / 'token'} holds no token: correct --service-account-dir")
    path = f"/apis/apps/v1/namespaces/{quote(namespace, safe='')}/statefulsets/{quote(name, safe='')}"
    request = Request(path, headers={"Authorization": f"Bearer {token}"})
    try:
        status, body = request.send(host, int(port), context, _TIMEOUT_SECONDS)
    except (OSError, ValueError) as error:
        raise UnknownSizeError(
            f"cannot ask the API server at {host}:{port} ({error}): check that the pod may reach it"
        ) from error
    if status == HTTPStatus.NOT_FOUND:
        return Size(0)
    if status != HTTPStatus.OK:
        problem = f"the API server answers GET {path} with {status}"
        if status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            problem += ": the pod's service account needs a Role that allows get on this StatefulSet"
        raise UnknownSizeError(problem)
    return size_in(body)


def size_in(body: str | bytes) -> Size:
    """Returns the size of a StatefulSet in JSON. Raises UnknownSizeError."""
    try:
        found = json.loads(body)
        replicas, running = found["spec"]["replicas"], found.get("status", {}).get("replicas", 0)
        first_ordinal = found["spec"].get("ordinals", {}).get("start", 0)
        is_deleted = bool(found["metadata"].get("deletionTimestamp"))
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
        raise UnknownSizeError(f"the API server's answer is no StatefulSet: {error!r}") from error
    if first_ordinal:
        raise UnknownSizeError("its pods must be numbered from 0: remove spec.ordinals")
    if type(replicas) is not int or type(running) is not int or not 0 <= replicas <= MAX_REPLICAS:
        raise UnknownSizeError(f"it must have 0 to {MAX_REPLICAS} replicas: scale it to 1, 3, 5 or 7")
    return Size(0) if is_deleted else Size(replicas, min(running, MAX_REPLICAS))
