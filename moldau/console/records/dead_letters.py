"""Reads a dead letter's origin from the headers that Kafka Connect, Kafka Streams and share groups add."""

from __future__ import annotations

import re
from typing import NamedTuple

from moldau.console.records.display import DisplayRecord
from moldau.core.protocol.share_texts import EXHAUSTED, REJECTED

# Maps the header prefix of each kind of dead letter to the name of the header that has the error message.
_KINDS = {"__connect.errors.": "exception.message", "__streams.errors.": "message", "__dlq.errors.": "message"}
_SHARE_REASONS = {
    REJECTED: "A worker acknowledged this job with REJECT. Workers cannot send a reason, so see the worker's log.",
    EXHAUSTED: "No worker accepted this job within share.delivery.count.limit deliveries. "
    "Each time, the worker released it, stopped, or held it until its lock expired.",
}
_TOPIC = re.compile(r"(?!\.\.?$)[A-Za-z0-9._-]{1,249}")
_NUMBER = re.compile(r"[0-9]{1,18}")


class DeadLetterOrigin(NamedTuple):
    """Where a dead letter came from, and why.

    `partition` and `offset` are empty if the record did not come directly from the topic.
    """

    topic: str
    partition: str
    offset: str
    connector: str
    error: str
    group: str


def origin_of(record: DisplayRecord) -> DeadLetterOrigin | None:
    """Return a dead letter's origin, or None for an ordinary record.

    If the record has the headers of several failures, the last failure is used.
    """
    headers = {name: content.text for name, content in record.headers if content.kind != "masked"}
    for name, _ in reversed(record.headers):
        prefix = name.removesuffix("topic")
        if prefix in _KINDS and _TOPIC.fullmatch(headers.get(name, "")):
            partition, offset, connector, error = (
                headers.get(prefix + suffix, "") for suffix in ("partition", "offset", "connector.name", _KINDS[prefix])
            )
            if not (_NUMBER.fullmatch(partition) and _NUMBER.fullmatch(offset)):
                partition = offset = ""
            for reason, explanation in _SHARE_REASONS.items():
                error = error.replace(reason, explanation)
            return DeadLetterOrigin(
                headers[name], partition, offset, connector, error, headers.get(prefix + "group", "")
            )
    return None
