"""Polls the reports of a Connect cluster, of programs and of projections.

Only configured URLs are contacted, never an address that a group member advertises. A part that does not respond keeps
its last report, so that the graph keeps its shape.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Generic, NamedTuple, TypeVar
from urllib.parse import quote

import msgspec

from moldau.client.connect_rest import FAILED, ConnectClient, ConnectorStatus, ConnectRejected, WorkerClient
from moldau.client.net.http_client import HttpFailure
from moldau.client.pipeline.last_report import LastReportFile
from moldau.client.pipeline.model import PipelineError
from moldau.client.pipeline.reports import (
    ACTIVITY_PATH,
    STATUS_PATH,
    ConnectorActivity,
    ProgramReport,
    ProjectionReport,
    SubscriptionReport,
)
from moldau.core.base.decoding import prepared
from moldau.core.base.errors import MoldauError

R = TypeVar("R", ProgramReport, ProjectionReport, SubscriptionReport)

_TOPICS_EVERY_S = 30.0  # Kafka Connect takes a request per connector for its topics
_TOPICS_BUDGET_S = 0.5  # in one poll; the next one continues


class PartAddress(NamedTuple):
    """A program's or projection's HTTP listener. Without `name`, the process reports it."""

    name: str
    url: str


class PartUnreachable(MoldauError):
    """The URL does not respond, or not as expected."""


class PartRejected(MoldauError):
    """An error response of a program or projection."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class PartClient(WorkerClient):
    """GET requests to a program or projection. `settings`: the client settings with the CA and the login."""

    def __init__(self, url: str, settings: Mapping[str, str], timeout_s: float) -> None:
        super().__init__(url, "the address of a program or projection", settings, timeout_s)

    def get(self, target: str, kind: Any = Any) -> Any:
        """The response, decoded as `kind`. Raises PartUnreachable, PartRejected."""
        try:
            status, body, _ = self._http.request("GET", self._path + target, None, self._headers)
            if status == 200:
                return msgspec.json.decode(body, type=prepared(kind))
            message = msgspec.json.decode(body, type=prepared(_ErrorBody)).message
        except HttpFailure as error:
            raise PartUnreachable(f"cannot reach {self.url}: {error}") from None
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            raise PartUnreachable(f"the server at {self.url} is not a stream program or projection") from None
        raise PartRejected(status, message)


class _ErrorBody(msgspec.Struct):
    message: str


@dataclass(frozen=True, slots=True)
class PartStatus(Generic[R]):
    """With a `problem`, `report` is the last one seen, or None. A failed process's last report has no problem."""

    name: str
    url: str
    report: R | None
    problem: str = ""


class PartPoller(Generic[R]):
    """Polls one process. Raises ConfigError for an invalid URL."""

    def __init__(
        self, address: PartAddress, kind: type[R], settings: Mapping[str, str], timeout_s: float, status_dir: str | None
    ) -> None:
        self._name = address.name
        self._kind: type[R] = kind
        self._client = PartClient(address.url, settings, timeout_s)
        self._file = LastReportFile(self._client.port, status_dir)
        self._last: R | None = None

    def poll(self) -> PartStatus[R]:
        problem = ""
        try:
            self._last = self._client.get(STATUS_PATH, self._kind)
        except PartRejected as error:
            self._last, problem = None, f"{self._client.url} responds: {error}"
        except PartUnreachable as error:
            if left := self._file.read(self._kind):
                self._last = left
            else:
                problem = str(error)
        name = self._name or (self._last and self._last.name) or self._client.url.partition("//")[2]
        return PartStatus(name, self._client.url, self._last, problem)


@dataclass(frozen=True, slots=True)
class ConnectStatus:
    """`activity` has every connector, with counts if `is_counted`: the worker is ours. With a `problem` it is stale."""

    connectors: tuple[ConnectorStatus, ...] = ()
    activity: Mapping[str, ConnectorActivity] = field(default_factory=dict)
    is_counted: bool = False
    problem: str = ""


class ConnectPoller:
    """Polls a worker of ours or of Kafka Connect."""

    def __init__(self, client: ConnectClient) -> None:
        self._client = client
        self._last = ConnectStatus()
        self._is_ours = True  # until it says that it has no such route
        self._topics: dict[str, tuple[float, list[str]]] = {}

    def poll(self) -> ConnectStatus:
        try:
            connectors = tuple(self._client.connectors())
            activity = self._activity(connectors)
            self._last = ConnectStatus(connectors, activity, self._is_ours)
            return self._last
        except MoldauError as error:
            problem = str(error)
        except (LookupError, TypeError, AttributeError, ValueError):  # JSON of another shape
            problem = f"the server at {self._client.url} is not a Connect worker"
        self._is_ours = True
        return ConnectStatus(self._last.connectors, self._last.activity, problem=problem)

    def _activity(self, connectors: tuple[ConnectorStatus, ...]) -> dict[str, ConnectorActivity]:
        if self._is_ours:
            try:
                found = msgspec.convert(self._client.ask("GET", ACTIVITY_PATH), prepared(dict[str, ConnectorActivity]))
                return {each.name: found.get(each.name, ConnectorActivity()) for each in connectors}
            except ConnectRejected:
                self._is_ours = False
        began_s = time.monotonic()
        never: tuple[float, list[str]] = (began_s - _TOPICS_EVERY_S, [])
        self._topics = {each.name: self._topics.get(each.name, never) for each in connectors}
        for name, (read_s, _) in sorted(self._topics.items(), key=lambda item: item[1][0]):
            if read_s > never[0] or time.monotonic() - began_s > _TOPICS_BUDGET_S:
                break
            self._topics[name] = began_s, self._active_topics(name)
        return {each.name: ConnectorActivity(self._topics[each.name][1], errors=_failures(each)) for each in connectors}

    def _active_topics(self, name: str) -> list[str]:
        try:
            found = self._client.ask("GET", f"/connectors/{quote(name, safe='')}/topics")
        except ConnectRejected:  # topic.tracking.enable=false
            return []
        return msgspec.convert(found[name]["topics"], list[str])


def _failures(connector: ConnectorStatus) -> list[PipelineError]:
    """The failures in Kafka Connect's status, which names no record."""
    traces = [connector.trace] if connector.state == FAILED else []
    traces += [task.trace for task in connector.tasks if task.state == FAILED]
    return [PipelineError(_root_cause(trace), fatal=True) for trace in traces]


def _root_cause(trace: str) -> str:
    lines = trace.strip().splitlines() or ["failed without a trace"]
    if lines[0].startswith("Traceback"):
        return lines[-1]
    return next((line for line in reversed(lines) if line.startswith("Caused by: ")), lines[0]).removeprefix(
        "Caused by: "
    )
