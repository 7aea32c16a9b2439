"""Reads the newest events of the audit topic, with the permissions of the logged-in user."""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from moldau.client.admin.configs import describe_broker_configs
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.errors import Unreachable
from moldau.client.model import EARLIEST, LATEST
from moldau.client.net.broker_pool import BrokerPool

SETTING = "moldau.audit.topic"
PREFIX = "moldau.audit."
READ_S = 3.0  # after this time, the events read so far are shown
PART_BYTES = 1 << 20


class AuditRow(NamedTuple):
    """One line of the log. `allowed` is False for denials, failed logins and requests that ended with an error."""

    offset: int
    time: str
    kind: str
    principal: str
    host: str
    action: str
    allowed: bool
    reason: str
    broker: str
    data: Mapping[str, Any]

    def matches(self, text: str) -> bool:
        """Whether any field contains the text, ignoring case."""
        return text.lower() in json.dumps(self._replace(data=dict(self.data))._asdict(), ensure_ascii=False).lower()


class AuditPage(NamedTuple):
    """Events, newest first. `first` is the offset of the oldest, or 0 if there are no earlier ones."""

    events: list[AuditRow]
    first: int
    end: int


def audit_topic(brokers: BrokerPool) -> str | None:
    """The brokers' audit topic; None if there is none or they do not report it."""
    node = min(brokers.nodes())
    found = describe_broker_configs(brokers, node, [SETTING])
    return (found[0].value or None) if found else None


def newest(connection: Connection, topic: str, count: int, before: int | None = None) -> AuditPage:
    """The last `count` events before an offset, or before the end. Raises KafkaError, Unreachable."""
    key = (topic, 0)
    with BulkReader(connection, partition_max_bytes=PART_BYTES, max_wait_ms=100) as reader:
        start, end = (reader.offsets([key], where)[key] for where in (EARLIEST, LATEST))
        until = end if before is None else min(max(before, start), end)
        at = max(start, until - count)
        reader.seek({key: at})
        events: list[AuditRow] = []
        deadline = time.monotonic() + READ_S
        while at < until and time.monotonic() < deadline:
            for part in reader.read(0.2):
                at = part.next_position
                events += [
                    parse_event(each.offset, bytes(each.value or b"")) for each in part.records() if each.offset < until
                ]
        if at < until and reader.problem:  # the newest events are missing
            raise Unreachable(f"The audit topic cannot be read: {reader.problem}")
    first = events[0].offset if events else start
    return AuditPage(events[::-1], 0 if first <= start else first, end)


def parse_event(offset: int, line: bytes) -> AuditRow:
    """Parse one line. An invalid line becomes an event of the kind `unknown`."""
    try:
        said = json.loads(line)
        data = said["data"]
        kind = str(said["type"]).removeprefix(PREFIX)
        source = str(said.get("source", ""))
        return AuditRow(
            offset,
            str(said.get("time", ""))[:23].replace("T", " "),
            kind,
            str(data.get("principal") or ""),
            str(data.get("host") or ""),
            _action(kind, data),
            not (kind in ("authorization", "limit") or data.get("result") == "failure" or data.get("errors")),
            str(data.get("reason") or ", ".join(map(str, data.get("errors") or ()))),
            source.rpartition("/")[2],
            data,
        )
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        text = line[:200].decode(errors="replace")
        return AuditRow(offset, "", "unknown", "", "", "not an audit event", False, text, "", {})


def _action(kind: str, data: Mapping[str, Any]) -> str:
    if kind == "authentication":
        return f"login by {data.get('mechanism') or 'TLS'}"
    if kind == "authorization":
        return "; ".join(_denied(data.get("denied") or ()))
    if kind == "administration":
        return str(data.get("request") or "")
    if kind == "limit":
        return f"tenant {data.get('tenant')} reached {data.get('limit')}"
    if kind == "move":
        return f"balancer: move of {data.get('topic')}-{data.get('partition')} {data.get('result')}"
    return {
        "opened": "the log was opened",
        "closed": "the broker shut down cleanly",
        "lost": "events were lost",
        "suppressed": "repeated denials were not logged individually",
    }.get(kind, "")


def _denied(denied: Iterable[Mapping[str, Any]]) -> list[str]:
    return [f"{each.get('operation')} on {each.get('resource')} {each.get('name')}" for each in denied]
