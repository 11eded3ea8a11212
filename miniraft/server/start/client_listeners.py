"""The client listeners of one member.

They are bound first, then serve only viewers (such as `miniraft view`), and serve all clients once the member
is ready.

On SIGTERM, a member transfers leadership, stops accepting connections, and asks its clients to reconnect
elsewhere. It ends watches and other streams, and gives pending requests two election timeouts to finish.

An HTTP/2 client with pending requests then has a second to read the last response and close the connection.
Any other has half a second to acknowledge the shutdown. A client or proxy that stalls for longer can lose
responses.

A request fails without being applied if it is sent just as the member closes an idle HTTP/1.1 connection, or
a new connection from which it has read nothing. HAProxy and nginx report that as 502.
"""

from __future__ import annotations

import asyncio
import os
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from miniraft.api.admission.scheduler import Scheduler
from miniraft.api.application import ClientApi, MonitoringApi
from miniraft.api.responses.memory import ResponseMemory
from miniraft.server.config import assembly
from miniraft.server.network.descriptors import ClientSlots
from miniraft.server.network.listener import Listener
from miniraft.server.network.sockets import ListenError
from miniraft.server.reporting import log
from miniraft.server.start.early_warnings import warn_of_reloaded_certificates

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from miniraft.api.metrics.counters import Metrics
    from miniraft.member.service import Service
    from miniraft.server.config.settings import ServerConfig

HEALTH_VARIABLE = "MINIRAFT_HEALTH_SOCKET"  # set by the container image, for its health check


class ClientListeners:
    """The listeners for clients and monitoring. A listener without URLs does nothing."""

    def __init__(self, config: ServerConfig) -> None:
        """Creates the listeners without binding them. Raises ListenError for bad URLs or certificates."""
        self._config = config
        self._slots = ClientSlots()
        self._grpc = self._listener(config.listen_client_urls, "--listen-client-urls")
        self._http = self._listener(config.listen_client_http_urls, "--listen-client-http-urls")
        self._monitoring = self._listener(config.listen_metrics_urls, "--listen-metrics-urls")
        self._apis: dict[Listener, ClientApi] = {}
        self._monitors = [self._monitoring]
        self._listeners = [self._grpc, self._http, self._monitoring]

    def _listener(self, urls: Sequence[str], flag: str) -> Listener:
        config = self._config
        tls = assembly.client_tls(config) if config.cert_file else None
        options = replace(
            assembly.listener_options(config, flag),
            slots=self._slots,
            warn_of_certificates=partial(warn_of_reloaded_certificates, config, ""),
        )
        return Listener(None, urls, tls, options)

    def bind(self) -> None:
        """Binds all listeners. Raises ListenError."""
        for listener in self._listeners:
            listener.bind()
        if path := os.environ.get(HEALTH_VARIABLE):
            self._bind_health_socket(path)

    def _bind_health_socket(self, path: str) -> None:
        """Binds the Unix socket for the container's health check; only warns if that fails.

        A second member in the same container finds the socket in use, and must still start.
        """
        try:
            listener = self._listener([f"unix://{path}"], HEALTH_VARIABLE)
            listener.bind()
        except ListenError as error:
            log.event(
                "warn",
                "the container's health check cannot reach this member",
                cause="doubtful-setting",
                error=str(error),
            )
            return
        self._monitors.append(listener)
        self._listeners.append(listener)

    @property
    def urls(self) -> list[str]:
        """The URLs for clients, with the actual ports."""
        return self._grpc.urls

    async def start_monitoring(self, service: Service | None, metrics: Metrics) -> None:
        """Starts to serve metrics and health checks, which must work before the member is ready.

        Without a `service`, only /livez succeeds, until the next call brings one.
        """
        for listener in self._monitors:
            if isinstance(listener.application, MonitoringApi) and service is not None:
                listener.application.attach(service)
                continue
            listener.application = MonitoringApi(service, metrics)
            await listener.start()
            for url in listener.urls:
                log.event("info", "serving metrics", address=url)

    async def start(
        self, service: Service, metrics: Metrics, on_blocking_request: Callable[[float, str], None]
    ) -> None:
        """Starts to serve viewers; other clients wait for `release`.

        `on_blocking_request` gets the seconds for which a request blocked the event loop, and its
        description.
        """
        has_http = bool(self._http.urls)
        serves = {self._grpc: {"serve_http": not has_http}}
        if has_http:
            serves[self._http] = {"serve_grpc": False}
        memory = ResponseMemory(service.host, self._config.max_response_memory_bytes)
        scheduler = Scheduler(service, assembly.admission_limits(self._config))
        for listener in self._listeners:
            listener.scheduler = scheduler
            if isinstance(listener.application, MonitoringApi):
                listener.application.scheduler = scheduler
        for listener, what in serves.items():
            options = replace(
                assembly.api_options(self._config, **what),
                may_stay=self._slots.may_stay,
                set_log_level=self._set_log_level,
            )
            api = listener.application = self._apis[listener] = ClientApi(
                service, metrics, options, memory=memory, scheduler=scheduler
            )
            api.context.log_calls(is_on=log.is_enabled("debug"))
            api.context.is_ready = False
            listener.is_holding = True
            listener.asks_for_login = lambda: service.authorization.enabled
            service.authorization.after_each_change.append(listener.expel_unadmitted)
            listener.on_blocking_request = on_blocking_request
            await listener.start()

    def _set_log_level(self, level: str) -> None:
        log.set_level(level)
        for api in self._apis.values():
            api.context.log_calls(is_on=log.is_enabled("debug"))

    def release(self) -> None:
        """Starts to serve all clients."""
        for monitor in self._monitors:
            if isinstance(monitor.application, MonitoringApi):
                monitor.application.note_serving()
        for listener, api in self._apis.items():
            api.context.is_ready = True
            listener.release()
            for url in listener.urls:
                kind = "securely" if url.startswith(("https:", "unixs:")) else "insecurely"
                log.event("info", f"serving client traffic {kind}", address=url)
                log.event("info", "listening for client requests on", url=url)

    async def drain(self, grace_seconds: float) -> None:
        """Accepts no further requests, and gives pending ones `grace_seconds` to finish."""
        await asyncio.gather(*(listener.drain(grace_seconds) for listener in self._listeners))

    async def stop(self) -> None:
        """Closes all client connections."""
        for listener in self._listeners:
            await listener.stop()
