"""Keeps the load that each broker last reported to the active controller in a heartbeat."""

from __future__ import annotations

from collections.abc import Mapping

from moldau.core.metadata.image.metadata_image import BrokerImage
from moldau.core.placement.layout import DISK_HEADROOM
from moldau.core.protocol.messages.broker_heartbeat import BrokerLoadReport


class BrokerLoads:
    def __init__(self) -> None:
        self._reports: dict[int, tuple[int, BrokerLoadReport]] = {}  # (broker epoch, report) by broker id

    def record(self, broker_id: int, epoch: int, report: BrokerLoadReport) -> None:
        self._reports[broker_id] = (epoch, report)

    def clear(self) -> None:
        self._reports.clear()

    def of(self, broker: BrokerImage) -> BrokerLoadReport | None:
        """Return the broker's latest load report, or None if it has sent none since it last started.

        Brokers of Apache Kafka and of earlier releases never send reports.
        """
        epoch, report = self._reports.get(broker.id, (-1, None))
        return report if epoch == broker.epoch else None

    def nearly_full(self, brokers: Mapping[int, BrokerImage], limit: float) -> set[int]:
        """Return the brokers whose disk usage is above `limit`.

        The result is empty if no other broker has clearly more room.
        """
        reports = {id: self.of(broker) for id, broker in brokers.items()}
        usage = {
            id: report.used_bytes / report.disk_bytes for id, report in reports.items() if report and report.disk_bytes
        }
        has_room = min(usage.values(), default=1) <= limit - DISK_HEADROOM
        return {id for id, share in usage.items() if has_room and share > limit}
