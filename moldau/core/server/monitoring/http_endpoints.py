"""A broker serves these HTTP paths if `moldau.metrics.listener` is set.

| Path | Response |
|---|---|
| `/metrics` | Metrics in Prometheus' text format 0.0.4 |
| `/livez` | 200 while the event loop responds. Restart a broker that stays unresponsive. |
| `/readyz` | 200 while the broker can serve clients, otherwise 503 |
| `/readyz/replicas` | Like `/readyz`, but 503 until all of the broker's replicas have caught up since its start |

- The body of `/readyz` is JSON with `ready`, `reasons`, `node_id`, `cluster_id` and `version`.
- `/readyz/replicas` is for rolling restarts. Falling behind later does not make a broker unready.
- A failed log directory makes the broker unready only if it holds the metadata, or is the last one.
- The listener opens with the client listeners, so it does not respond during log recovery.
- The listener accepts 32 connections at a time, with one request each.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

import moldau
from moldau.core.base.prometheus import CONTENT_TYPE
from moldau.core.metadata.image.metadata_image import NO_LEADER, MetadataImage
from moldau.core.server.authorization.visibility import NameVisibility
from moldau.core.server.metrics.counters import EventLoopMeter
from moldau.core.server.metrics.disk_metrics import DiskMetrics
from moldau.core.server.metrics.exporter import MetricsExporter, MetricSources
from moldau.core.server.metrics.process_metrics import ProcessMetrics
from moldau.core.server.monitoring.http_server import MonitoringHttpServer, MonitoringResponse
from moldau.core.server.ticker import INTERVAL_MS
from moldau.security.acl import AclResourceType

if TYPE_CHECKING:
    from moldau.core.log.cleaner.log_cleaner import CleanerStats
    from moldau.core.replication.partition import Partition
    from moldau.core.server.config.broker_config import ListenerAddress
    from moldau.core.server.dispatch.services import BrokerServices
    from moldau.core.server.network.connections import ConnectionManager
    from moldau.core.server.network.tls_listeners import TlsListeners

log = logging.getLogger("moldau.server")

JSON = "application/json"


class MonitoringEndpoints:
    """`endpoint` is the address of the HTTP listener; None before `listen`."""

    def __init__(
        self, services: BrokerServices, connections: ConnectionManager, cleaner: CleanerStats, tls: TlsListeners
    ) -> None:
        self._services = services
        self._connections = connections
        self._meter = EventLoopMeter(INTERVAL_MS)
        disk = DiskMetrics(services.replicas.directories.opened, cleaner, services.clock)
        kind = type(services.loop).__module__.partition(".")[0]
        self._process = ProcessMetrics(kind)
        sources = MetricSources(services, connections, disk, self._meter, self._process, tls)
        self._exporter = MetricsExporter(sources, services.config.metrics_partitions_max, self._sees)
        self._http = MonitoringHttpServer(
            services.loop,
            {
                "/metrics": lambda: MonitoringResponse(200, self._exporter.pieces(), CONTENT_TYPE),
                "/livez": lambda: MonitoringResponse(200, "ok\n"),
                "/readyz": self._readyz,
                "/readyz/replicas": partial(self._readyz, replicas=True),
            },
        )
        self._caught_up = False
        self._has_hidden_names = False
        self.endpoint: ListenerAddress | None = None
        self.lost: Callable[[Partition], None] = self._exporter.lost

    def tick(self, now_ms: int) -> None:
        self._meter.tick(now_ms)
        if self.endpoint is not None:
            for each in self._connections.table.ready.values():
                each.sampling = True

    async def listen(self, endpoint: ListenerAddress) -> None:
        """Open the HTTP listener. Raises OSError."""
        port = await self._http.listen(endpoint.host, endpoint.port)
        self.endpoint = endpoint._replace(port=port)
        self._process.watch_gc()

    def close(self) -> None:
        self._http.close()
        self._process.close()

    def why_not_ready(self) -> list[str]:
        """The reasons why this broker cannot serve clients; empty if it is ready."""
        reasons = []
        if self._connections.quiescing:
            reasons.append("it is stopping")
        homes = self._services.replicas.directories
        if homes.metadata.offline or not homes.online:  # losing one of several only shows in the metrics
            reasons += [f"the log directory {each.path} is offline" for each in homes.opened if each.offline]
        node_id = self._services.config.node_id
        registered = self._services.controller.image.brokers.get(node_id)
        if registered is None:
            reasons.append(f"broker {node_id} is not registered")
        elif registered.fenced:
            reasons.append(f"broker {node_id} is fenced")
        return reasons

    def _sees(self, kind: AclResourceType, name: str) -> bool:
        """Return whether `moldau.metrics.principal` may see a name. Warn of the first hidden topic or group."""
        authorizer, principal = self._services.authorizer, self._services.config.metrics_principal
        if authorizer is None or NameVisibility(authorizer, principal, "").sees(kind, name):
            return True
        if kind != AclResourceType.CLUSTER and not self._has_hidden_names:
            self._has_hidden_names = True
            log.warning(
                "The metrics omit the topics and groups that %s may not describe, so no alert covers their lag. "
                "Set moldau.metrics.principal to a user who may describe the cluster.",
                principal,
            )
        return False

    def _readyz(self, *, replicas: bool = False) -> MonitoringResponse:
        reasons = self.why_not_ready()
        if replicas and not reasons and not self._caught_up:
            behind = out_of_sync_replica(self._services.controller.image, self._services.config.node_id)
            reasons += [f"its replica of {behind} is not in sync yet"] if behind else []
            self._caught_up = not behind
        facts = {
            "ready": not reasons,
            "reasons": reasons,
            "node_id": self._services.config.node_id,
            "cluster_id": self._services.controller.image.cluster_id,
            "version": moldau.__version__,
        }
        return MonitoringResponse(503 if reasons else 200, json.dumps(facts) + "\n", JSON)


def out_of_sync_replica(image: MetadataImage, node_id: int) -> str:
    """A partition whose local replica is not in sync; empty if there is none.

    Replicas being added by a reassignment and partitions without a leader are ignored.
    """
    for topic in image.topics_by_name.values():
        for index, each in enumerate(topic.partitions):
            is_behind = node_id not in each.isr and node_id in each.replicas
            if is_behind and each.leader != NO_LEADER and node_id not in each.adding:
                return f"{topic.name}-{index}"
    return ""
