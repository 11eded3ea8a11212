"""Asks Kubernetes' API server as a pod does: with its service account."""

from __future__ import annotations

import json
import os
import ssl
from http import HTTPStatus
from typing import TYPE_CHECKING
from urllib.parse import quote

from miniraft.certs.standard_context import StandardContext
from miniraft.common.fetch import Request

if TYPE_CHECKING:
    from pathlib import Path

_TIMEOUT_SECONDS = 2.0
_GROUPS = {"statefulsets": "apis/apps/v1"}  # all others are in the core group


class KubernetesError(Exception):
    """There is no usable answer. The message says why, and what to do."""


class NotAllowedError(KubernetesError):
    """The service account may not do this."""


class Kubernetes:
    """The objects in this pod's namespace. Methods block, and raise KubernetesError."""

    def __init__(self, account: Path) -> None:
        self._account = account

    def get(self, resource: str, name: str) -> str | None:
        """Returns an object in JSON; None if there is none."""
        return self._ask("GET", resource, name)

    def delete(self, resource: str, name: str, uid: str) -> bool:
        """Deletes the object with this name and uid; returns False if it is gone or has been replaced."""
        return self._ask("DELETE", resource, name, json.dumps({"preconditions": {"uid": uid}})) is not None

    def get_namespace(self) -> str | None:
        """Returns the namespace itself, in JSON."""
        return self._ask("GET", "namespaces", self._read_account()[1])

    def _ask(self, method: str, resource: str, name: str, body: str | None = None) -> str | None:
        host = os.environ.get("KUBERNETES_SERVICE_HOST")
        port = os.environ.get("KUBERNETES_SERVICE_PORT", "443")
        if not host:
            raise KubernetesError("KUBERNETES_SERVICE_HOST is not set: --statefulset works only in a pod")
        token, namespace, context = self._read_account()
        path = f"/{_GROUPS.get(resource, 'api/v1')}/namespaces/{quote(namespace, safe='')}"
        path += "" if resource == "namespaces" else f"/{resource}/{quote(name, safe='')}"
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        try:
            status, text = Request(path, method, headers, body).send(
                host, int(port), context, _TIMEOUT_SECONDS
            )
        except (OSError, ValueError) as error:
            raise KubernetesError(
                f"cannot ask the API server at {host}:{port} ({error}): check that the pod may reach it"
            ) from error
        if status in (HTTPStatus.OK, HTTPStatus.ACCEPTED):
            return text
        if status in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
            return None
        problem = f"the API server answers {method} {path} with {status}"
        if status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            raise NotAllowedError(
                f"{problem}: the pod's service account needs a Role that allows {method.lower()} on "
                f"{resource}/{name}"
            )
        raise KubernetesError(problem)

    def _read_account(self) -> tuple[str, str, ssl.SSLContext]:
        """Returns the service account's token, namespace and TLS context. Not cached: the token rotates."""
        account = self._account
        try:
            token, namespace = ((account / file).read_text().strip() for file in ("token", "namespace"))
            context = StandardContext(ssl.PROTOCOL_TLS_CLIENT)
            context.load_verify_locations(account / "ca.crt")
        except (OSError, ValueError) as error:
            raise KubernetesError(
                f"cannot read token, namespace and ca.crt in {account} ({error}): give the pod a service "
                "account and automountServiceAccountToken, or correct --service-account-dir"
            ) from error
        if not (token.isascii() and token.isprintable()):  # the error of http.client would show it
            raise KubernetesError(f"{account / 'token'} holds no token: correct --service-account-dir")
        return token, namespace, context
