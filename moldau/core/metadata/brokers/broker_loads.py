"""The latest load that each broker has reported in a heartbeat. Only the active controller has them."""

from __future__ import annotations

from collections.abc import Mapping

from moldau.core.metadata.image.metadata_image import BrokerImage
from moldau.core.placement.layout import DISK_HEADROOM
from moldau.core.protocol.messages.broker_heartbeat import BrokerLoadReport


class BrokerLoads:
    def __init__(self) -> None:
        self._reports: dict[int, tuple[int, BrokerLoadReport]] = {}  # with the broker epoch

    def record(self, broker_id: int, epoch: int, report: BrokerLoadReport) -> None:
        self._reports[broker_id] = (epoch, report)

    def clear(self) -> None:
        self._reports.clear()

    def of(self, broker: BrokerImage) -> BrokerLoadReport | None:
        """None until its current process has sent one. Those of Apache Kafka and of earlier releases never do."""
        epoch, report = self._reports.get(broker.id, (-1, None))
        return report if epoch == broker.epoch else None

    def nearly_full(self, brokers: Mapping[int, BrokerImage], limit: float) -> set[int]:
        """The brokers whose disks are above the limit; none unless another one has clearly more room."""
        reports = {id: self.of(broker) for id, broker in brokers.items()}
        usage = {
            id: report.used_bytes / report.disk_bytes for id, report in reports.items() if report and report.disk_bytes
        }
        has_room = min(usage.values(), default=1) <= limit - DISK_HEADROOM
        return {id for id, share in usage.items() if has_room and share > limit}
