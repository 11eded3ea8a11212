"""The kubelet's side of the API: it registers the nodes, mirrors the static pods, and serves their logs.

So `kubectl get`, `describe` and `logs` show what runs. Each round compares the API's objects with the
processes, so nothing is lost while no API server answers, or when etcd is restored.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import ssl
import time
import traceback
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

import aiohttp
from aiohttp import web

from miniraft.common.background import keep_running
from miniraft.common.urls import parse_url
from miniraft.learn.lab.drills import api_objects as objects
from miniraft.learn.lab.drills.kubernetes import api_context
from miniraft.learn.lab.drills.logs import last_run
from miniraft.learn.lab.drills.manifest import READINESS_PATHS
from miniraft.learn.lab.drills.site import API_SERVER, ETCD
from miniraft.local.layout import HOST

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from miniraft.learn.lab.drills.api_objects import Object
    from miniraft.learn.lab.drills.kubelet import StaticPod
    from miniraft.learn.lab.drills.site import EtcdNode, Site

ROUND_SECONDS = 1.0
HEARTBEAT_SECONDS = 10.0
TIMEOUT_SECONDS = 10.0
_SYSTEM = "/api/v1/namespaces/kube-system"
_LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
_MERGE, _APPLY = "application/merge-patch+json", "application/apply-patch+yaml"


class Refused(Exception):
    """The API server has answered with an error."""


@contextlib.asynccontextmanager
async def reporting(site: Site, pods: Sequence[StaticPod]) -> AsyncIterator[None]:
    """Reports the nodes and static pods to the API server in the background, while the body runs."""
    task = keep_running("the report of nodes and pods", partial(_report, site, pods))
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task])


async def _report(site: Site, pods: Sequence[StaticPod]) -> None:
    while not site.joined_nodes:  # noqa: ASYNC110 (another process writes the certificates, and then this)
        await asyncio.sleep(ROUND_SECONDS)
    connector = aiohttp.TCPConnector(ssl=api_context(site))
    async with (
        aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout(TIMEOUT_SECONDS)) as session,
        _serving_logs(site, pods),
    ):
        reporter = Reporter(site, pods, session)
        while True:
            try:
                await reporter.report()
            except (aiohttp.ClientError, OSError, Refused):
                pass  # the next round tries again
            except Exception:  # noqa: BLE001 (the kubelet's log gets it, and the pods go on)
                traceback.print_exc()
            await asyncio.sleep(ROUND_SECONDS)


class Reporter:
    """Brings the API's nodes and pods in line with the processes."""

    def __init__(self, site: Site, pods: Sequence[StaticPod], session: aiohttp.ClientSession) -> None:
        self._site = site
        self._pods = pods
        self._session = session
        self._url = ""
        self._heartbeats: dict[str, float] = {}
        self._events: dict[str, Object] = {}  # as they were sent last, by name
        self._refusals: dict[str, str] = {}  # the last one that each container's log got

    async def report(self) -> None:
        """Updates the API's nodes and mirror pods once. Does nothing if no API server is ready."""
        joined = self._site.joined_nodes
        pods = [pod for pod in self._pods if pod.node in joined and pod.pod]
        answers = await asyncio.gather(*map(self._is_ready, pods))
        ready = [pod for pod, answer in zip(pods, answers, strict=True) if answer]
        server = next((pod for pod in ready if pod.program == API_SERVER), None)
        if server is None:
            return
        self._url = _url(server)
        nodes = {
            node["metadata"]["name"]: node for node in (await self._call("GET", "/api/v1/nodes"))["items"]
        }
        for node in joined:
            nodes[node.name] = await self._report_node(node, nodes.get(node.name))
        desired = {
            _pod_name(pod): objects.mirror_pod(pod.pod.spec, _pod_name(pod), nodes[pod.node.name])
            for pod in pods
            if pod.pod
        }
        mirrors = await self._tidy({node.name for node in joined}, desired)
        for pod in pods:
            if (name := _pod_name(pod)) in desired:
                try:
                    found = mirrors.get(name) or await self._call("POST", f"{_SYSTEM}/pods", desired[name])
                    await self._report_pod(pod, found, is_ready=pod in ready)
                except Refused as error:
                    if self._refusals.get(name) != str(error):
                        self._refusals[name] = str(error)
                        pod.note(f"the mirror pod is refused: {error}", is_error=True)

    async def _is_ready(self, pod: StaticPod) -> bool:
        if not (pod.process.pid and (url := _url(pod))):
            return False
        path = READINESS_PATHS.get(pod.program, "/readyz")
        try:  # as a kubelet's probe, this trusts any certificate
            async with self._session.get(url + path, ssl=False, allow_redirects=False) as response:
                await response.read()
                return response.status == HTTPStatus.OK
        except (aiohttp.ClientError, OSError, ValueError):
            return False

    async def _report_node(self, node: EtcdNode, found: Object | None) -> Object:
        name, now = node.name, time.time()
        found = found or await self._call("POST", "/api/v1/nodes", objects.node(name))
        if not objects.contains(found["status"].get("conditions"), [{"type": "Ready", "status": "True"}]):
            status = objects.node_status(name, self._site.version, self._site.kubelet_port, now)
            await self._call("PATCH", f"/api/v1/nodes/{name}/status", {"status": status}, _MERGE)
        if now > self._heartbeats.get(name, 0) + HEARTBEAT_SECONDS:
            await self._apply(_LEASES, objects.lease(name, now))
            self._heartbeats[name] = now
        return found

    async def _tidy(self, nodes: set[str], desired: dict[str, Object]) -> dict[str, Object]:
        """Deletes the terminating pods and outdated mirror pods of `nodes` from the API.

        Returns the remaining mirror pods by name; `desired` has those that should exist. Other pods on these
        nodes get the status Pending.
        """
        mirrors = {}
        for pod in (await self._call("GET", "/api/v1/pods"))["items"]:
            if pod["spec"].get("nodeName") not in nodes:
                continue
            metadata, name = pod["metadata"], pod["metadata"]["name"]
            digest = metadata.get("annotations", {}).get(objects.MIRROR)
            is_current = (
                name in desired and digest == desired[name]["metadata"]["annotations"][objects.MIRROR]
            )
            with contextlib.suppress(Refused):  # someone else was quicker
                if "deletionTimestamp" in metadata or (digest and not is_current):
                    options = {"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}}
                    await self._call("DELETE", _path(pod), options)
                elif digest:
                    mirrors[name] = pod
                else:
                    await self._set_status(pod, objects.unstarted_status(pod))
        return mirrors

    async def _report_pod(self, pod: StaticPod, mirror: Object, *, is_ready: bool) -> None:
        status = pod.status()
        is_ready = is_ready and bool(status.pid)
        if event := objects.event(mirror, status):
            name, now = event["metadata"]["name"], objects.timestamp(time.time())
            last = self._events.get(name, {"firstTimestamp": now})
            if not objects.contains(last, event):
                event |= {"firstTimestamp": last["firstTimestamp"], "lastTimestamp": now}
                await self._apply(f"{_SYSTEM}/events", event)
                self._events[name] = event
        await self._set_status(mirror, objects.pod_status(mirror, status, pod.last_run, is_ready=is_ready))

    async def _set_status(self, pod: Object, status: Object) -> None:
        if not objects.contains(pod["status"], status):
            await self._call("PATCH", f"{_path(pod)}/status", {"status": status}, _MERGE)

    async def _apply(self, collection: str, content: Object) -> None:
        path = f"{collection}/{content['metadata']['name']}?fieldManager=kubelet&force=true"
        await self._call("PATCH", path, content, _APPLY)

    async def _call(self, method: str, path: str, body: Any = None, kind: str = "application/json") -> Object:
        data = None if body is None else json.dumps(body)
        request = self._session.request(method, self._url + path, data=data, headers={"Content-Type": kind})
        async with request as response:
            answer: Object = await response.json()
        if not response.ok:
            raise Refused(answer.get("message"))
        return answer


def _pod_name(pod: StaticPod) -> str:
    return f"{pod.program}-{pod.node.name}"


def _path(pod: Object) -> str:
    return f"/api/v1/namespaces/{pod['metadata']['namespace']}/pods/{pod['metadata']['name']}"


def _url(pod: StaticPod) -> str:
    """Returns where a pod answers probes; empty if it does so on no port of the drill."""
    flags = pod.pod.flags if pod.pod else {}
    if pod.program == ETCD:
        urls: Sequence[str] = flags.get("listen-metrics-urls", ())
        return next((url for url in urls if parse_url(url).port in pod.site.ports), "")
    port = flags.get("secure-port", "")
    return f"https://{HOST}:{port}" if port in map(str, pod.site.ports) else ""


@contextlib.asynccontextmanager
async def _serving_logs(site: Site, pods: Sequence[StaticPod]) -> AsyncIterator[None]:
    """Serves the kubelet's endpoint for `kubectl logs` while the body runs.

    Clients need a certificate from the cluster's CA.
    """
    containers = {_pod_name(pod): pod for pod in pods}

    async def logs(request: web.Request) -> web.Response:
        pod = containers.get(request.match_info["pod"])
        if pod is None:
            return web.Response(status=HTTPStatus.BAD_REQUEST, text="a drill runs only static pods")
        status, is_previous = pod.status(), request.query.get("previous") == "true"
        if is_previous and not pod.last_run:
            return web.Response(status=HTTPStatus.BAD_REQUEST, text="no previous terminated container")
        if status.reason:
            text = f'container "{pod.program}" is waiting to start: {status.reason}'
            return web.Response(status=HTTPStatus.BAD_REQUEST, text=text)
        lines = await asyncio.to_thread(last_run, site, pod.name, of_failure=is_previous)
        if (tail := request.query.get("tailLines", "")).isdecimal():
            lines = lines[max(0, len(lines) - int(tail)) :]
        return web.Response(text="".join(f"{line}\n" for line in lines))

    async def other(_request: web.Request) -> web.Response:
        text = "a drill has no containers to enter; in its terminal, `kubectl exec` works for etcd's pods"
        return web.Response(status=HTTPStatus.BAD_REQUEST, text=text)

    application = web.Application()
    application.router.add_get("/containerLogs/{namespace}/{pod}/{container}", logs)
    application.router.add_route("*", "/{rest:.*}", other)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=site.api_credentials / "ca.crt")
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(site.api_credentials / "kubelet.crt", site.api_credentials / "kubelet.key")
    runner = web.AppRunner(application, access_log=None, shutdown_timeout=0.1)
    await runner.setup()
    try:
        try:
            await web.TCPSite(runner, HOST, site.kubelet_port, ssl_context=context).start()
        except OSError:  # the port was taken meanwhile; all else can go on
            traceback.print_exc()
        yield
    finally:
        await runner.cleanup()
