"""The problems of tiered storage, as brokers report them in DescribeLogDirs. Apache Kafka reports none."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass

from moldau.client.admin.log_dirs import log_dirs_response
from moldau.client.config import Connection
from moldau.client.diagnostics.connectivity import PROBE_TIMEOUT_S
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError, some_of
from moldau.core.protocol.messages.describe_log_dirs import (
    REMOTE_PURGE,
    REMOTE_READ,
    REMOTE_UPLOAD,
    DescribeLogDirsResponse,
    RemoteStorageError,
)

_KINDS = {REMOTE_READ: "read", REMOTE_UPLOAD: "upload", REMOTE_PURGE: "purge"}
_EFFECTS = {
    "read": "remote records cannot be read",
    "upload": "nothing is uploaded or deleted",
    "purge": "a deleted topic's objects cannot be deleted",
}
# Matches the object names and offsets in an error message. Once they are removed, all partitions report an outage with
# the same text, so their reports can be grouped.
_PLACE = re.compile(r"topics/[\w.-]+/[\w-]{22}/[\w./-]+|^offsets \d+ to \d+")


@dataclass(frozen=True, slots=True)
class RemoteProblem:
    """One problem of tiered storage, with all brokers and partitions that report it.

    `kind` is read, upload or purge. `reason` is the message for the first of the `partitions`.
    """

    kind: str
    reason: str
    brokers: list[int]
    partitions: list[str]

    @property
    def summary(self) -> str:
        partitions = f" for {some_of(self.partitions)}" if self.partitions else ""
        brokers = f"broker{'s' * (len(self.brokers) > 1)} {some_of([str(broker) for broker in self.brokers])}"
        return f"{_EFFECTS[self.kind]}{partitions} ({brokers})"


def remote_problems(connection: Connection) -> list[RemoteProblem]:
    """Ask every broker for its problems with tiered storage. Skip brokers that fail or deny the request."""
    responses = {}
    with suppress(MoldauError, OSError), BrokerPool(connection.with_timeout_at_most(PROBE_TIMEOUT_S)) as brokers:
        for node_id in sorted(brokers.nodes()):
            with suppress(MoldauError, OSError):
                responses[node_id] = log_dirs_response(brokers.node(node_id))
    return grouped_problems(responses)


def grouped_problems(responses: Mapping[int, DescribeLogDirsResponse]) -> list[RemoteProblem]:
    """Group the remote storage errors in the brokers' responses by kind and message, with read errors first."""
    reports: list[tuple[str, int, int, RemoteStorageError]] = []
    for node_id, response in responses.items():
        reports += [("", -1, node_id, error) for error in response.remote_errors]
        for topic in (topic for result in response.results for topic in result.topics):
            for part in topic.partitions:
                reports += [(topic.name, part.partition_index, node_id, error) for error in part.remote_errors]
    groups: dict[tuple[int, str], tuple[str, set[int], dict[str, None]]] = {}
    for name, index, node_id, error in sorted(reports, key=lambda report: (report[3].kind, *report[:3])):
        key = (error.kind, _PLACE.sub("", error.error_message))
        _, brokers, partitions = groups.setdefault(key, (error.error_message, set(), {}))
        brokers.add(node_id)
        if name:
            partitions[f"{name}-{index}"] = None
    return [
        RemoteProblem(_KINDS[kind], reason, sorted(brokers), list(partitions))
        for (kind, _), (reason, brokers, partitions) in groups.items()
        if kind in _KINDS  # skip unknown kinds, which a later release may report
    ]
