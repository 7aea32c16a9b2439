"""Checks and answers the requests of `/connectors/NAME/snapshots`, with which a user has a table read again."""

from __future__ import annotations

import uuid
from collections.abc import Mapping
from typing import Any

from msgspec import structs

from moldau.client.connect_rest import SnapshotPhase, SnapshotStatus
from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.runtime.tasks import TaskState
from moldau.connect.runtime.views import ConnectorView, Herder
from moldau.worker.rest import RestError, RestResponse

_NAME_MAX = 512  # longer than any qualified table name or topic


def request_snapshot(herder: Herder, connector: ConnectorView, body: Mapping[str, Any]) -> RestResponse:
    """Pass a request to the connector's task, and respond with its id. Raise RestError if the task cannot take it."""
    table = body.get("table")
    blocking = body.get("blocking", False)
    if not isinstance(blocking, bool):
        raise RestError(400, "blocking must be true or false")
    if not isinstance(table, str) or not 0 < len(table) <= _NAME_MAX:
        raise RestError(400, f"table must be the name of a captured table, with at most {_NAME_MAX} characters")
    name = connector.name
    if connector.kind is not None and not issubclass(connector.kind, CaptureSource):
        raise RestError(
            400, f"{name} does not capture a database. Name the PostgreSQL, MySQL or MariaDB source of the table"
        )
    if connector.state in (TaskState.PAUSED, TaskState.STOPPED):
        raise RestError(409, f"{name} is {connector.state.lower()}. Run `moldau connector resume {name}` first")
    states = {connector.state, *(task.state for task in connector.tasks)}
    if TaskState.FAILED in states:
        raise RestError(409, f"{name} has failed. First fix the error that `moldau connector status {name}` shows")
    if not connector.tasks or states != {TaskState.RUNNING}:
        raise RestError(409, f"{name} is still starting. Try again when `moldau connector status {name}` shows RUNNING")
    request = SnapshotStatus(uuid.uuid4().hex, table, SnapshotPhase.REQUESTED, blocking)
    herder.request_snapshot(name, request)
    return RestResponse({"id": request.id}, 202)


def list_snapshots(connector: ConnectorView) -> dict[str, Any]:
    """Return the requested snapshots that the connector has stored, each with all its fields."""
    return {"snapshots": [structs.asdict(request) for task in connector.tasks for request in task.snapshots]}
