"""Searches the audit topic for the readers and writers of a topic, with the permissions of the logged-in user."""

from __future__ import annotations

import time
from datetime import UTC, datetime
from typing import NamedTuple

from moldau.client.admin.metadata import topic_metadata
from moldau.client.audit.access_report import AccessReport, Period, TopicAccess, shown_time
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.errors import UNKNOWN_TOPIC, Unreachable
from moldau.client.model import EARLIEST, LATEST
from moldau.client.net.broker_pool import BrokerPool

SEARCH_S = 25.0


class AccessSearch(NamedTuple):
    """The accesses in the audit topic, and the reasons why there may have been others."""

    accesses: list[TopicAccess]
    warnings: list[str]


def search_accesses(connection: Connection, audit_topic: str, topic: str, period: Period) -> AccessSearch:
    """Find who read and wrote `topic` in a period. Raise KafkaError or Unreachable if the audit topic is unreadable."""
    report = AccessReport(topic, period)
    warnings = _read_events(connection, audit_topic, period.start, report)
    with BrokerPool(connection) as brokers:
        (described,) = topic_metadata(brokers, [topic]).topics
        replicas = {node for partition in described.partitions for node in partition.replica_nodes}
        warnings += report.warnings(replicas.union(brokers.nodes()))
    if described.error_code in UNKNOWN_TOPIC:
        warnings.insert(0, f"The topic {topic} does not exist now. A tenant's topic is named TENANT.TOPIC here.")
    return AccessSearch(report.accesses(), warnings)


def _read_events(connection: Connection, audit_topic: str, since: datetime, report: AccessReport) -> list[str]:
    """Add the events from `since` on to the report, and return warnings about events that were not read.

    Reading continues after the end of the period, because a broker delivers its events late after an outage.
    """
    key = (audit_topic, 0)
    reached_ms = max(0, int(since.timestamp() * 1000))
    warnings = []
    with BulkReader(connection, max_wait_ms=100) as reader:
        earliest, position, end = (reader.offsets([key], where)[key] for where in (EARLIEST, reached_ms, LATEST))
        if position < 0:
            position = end
        if position == earliest > 0:
            warnings.append(
                f"Older events have been deleted from the topic {audit_topic}. To keep more, raise its retention.ms "
                "and retention.bytes. `moldau audit access` searches the brokers' audit files."
            )
        reader.seek({key: position})
        deadline_s = time.monotonic() + SEARCH_S
        while position < end and time.monotonic() < deadline_s:
            for part in reader.read(0.2):
                position = part.next_position
                for record in part.records():
                    report.add(bytes(record.value or b""))
                    reached_ms = record.timestamp
        if position < end and reader.problem:
            raise Unreachable(f"The audit topic cannot be read: {reader.problem}")
    if position < end:
        reached = shown_time(datetime.fromtimestamp(reached_ms / 1000, UTC))
        warnings.append(
            f"The search ran out of time at the events of {reached}. For later events, search again from that day, or "
            "use `moldau audit access`."
        )
    return warnings
