"""Connectors, of `moldau connect` and Kafka Connect alike: what they do, why they failed, and their settings.

The workers do not know who asks, so the console does: changes need ALTER at the cluster, settings DESCRIBE_CONFIGS.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import replace

from starlette.responses import Response

from moldau.client.cluster_state import may
from moldau.client.connect_rest import ConnectClient, ConnectorStatus, ConnectRefused
from moldau.client.errors import NotFound
from moldau.console.connector_form import config_of, fields, shown
from moldau.console.page import Context, Page, PageError, get, post
from moldau.console.services import connect, connector_topics, connectors_seen, visible_connectors
from moldau.console.sink_lag import sink_lag
from moldau.console.tables import arranged
from moldau.console.watching import seen
from moldau.security.acl import Operation

HIDDEN_TEXT = "the text is hidden, because it may hold data that you may not see. The worker's log has it."
_CLASS = re.compile(r"[A-Za-z_][\w.$]*")
COLUMNS = ("name", "kind", "state", "tasks", "failed")


def _may(context: Context, operation: Operation) -> bool:
    return may(seen(context.login).value.state.operations, operation)


def _need(context: Context, operation: Operation) -> None:
    if not _may(context, operation):
        raise PageError(f"You need {operation.name} at the cluster for this.", 403)


def show(context: Context) -> Response:
    """The list."""
    if not context.site.options.connect:
        return context.page(
            "absent.html",
            title="Connectors",
            missing="This console knows no Kafka Connect workers.",
            step="Start it with their address:",
            example="--connect http://localhost:8083",
        )
    client = connect(context)
    found, age_s, problem = connectors_seen(context)
    q = context.query.get("q", "")
    rows = [
        {
            "name": each.name,
            "kind": each.kind,
            "state": each.state,
            "tasks": len(each.tasks),
            "running": sum(task.state == "RUNNING" for task in each.tasks),
            "failed": each.failed,
            "what": each.config.get("connector.class", "").rpartition(".")[2],
        }
        for each in found
        if q.lower() in each.name.lower()
    ]
    return context.page(
        "connectors.html",
        age_s=age_s,
        problem=problem,
        page=arranged(rows, context.query, "-failed", COLUMNS),
        q=q,
        where=client.url,
        may_alter=_may(context, Operation.ALTER),
    )


def show_one(context: Context) -> Response:
    """Tasks with their errors, settings, and where the connector is."""
    client, name = connect(context), context.query.get("connector", "")
    try:
        found = client.connector(name)
    except ConnectRefused as error:
        if error.status == 404:
            raise NotFound(f"Connector {name} is not there.") from None
        raise
    view = seen(context.login).value
    if not visible_connectors([found], view.state, view.groups):
        raise NotFound(f"Connector {name} is not there.")
    try:
        offsets = client.offsets(name)
    except ConnectRefused:
        offsets = []  # an older worker, or one that is just starting
    may_see = _may(context, Operation.DESCRIBE_CONFIGS)
    if not may_see or context.site.options.masking.touches(connector_topics(found.config)):
        found = _without_texts(found)
    return context.page(
        "connector.html",
        connector=found,
        config=shown(found.config) if may_see else None,
        offsets=offsets[:100] if may_see else [],
        reason=reason,
        lag=sink_lag(context, found) if found.kind == "sink" else None,
        may_alter=_may(context, Operation.ALTER),
    )


def _without_texts(found: ConnectorStatus) -> ConnectorStatus:
    """Only the kinds of its errors: their texts may quote records whose fields are masked."""
    tasks = tuple(replace(task, trace=_kind(task.trace)) for task in found.tasks)
    return replace(found, trace=_kind(found.trace), tasks=tasks)


def _kind(trace: str) -> str:
    name = reason(trace).partition(":")[0]
    return f"{name if _CLASS.fullmatch(name) else 'Error'}: {HIDDEN_TEXT}" if trace else ""


def reason(trace: str) -> str:
    """The line of a trace that says why: Python puts it last, Java first."""
    lines = [line.strip() for line in trace.splitlines() if line.strip()]
    return (lines[-1] if trace.startswith("Traceback") else lines[0]) if lines else ""


_ACTIONS: Mapping[str, tuple[str, Callable[[ConnectClient, str], None]]] = {
    "pause": ("was paused", ConnectClient.pause),
    "resume": ("was resumed", ConnectClient.resume),
    "stop": ("was stopped", ConnectClient.stop),
    "restart": ("was restarted", ConnectClient.restart),
    "reset": ("begins anew when it is resumed", ConnectClient.delete_offsets),
    "delete": ("was deleted", ConnectClient.delete),
}


def act(context: Context) -> Response:
    """Pause, resume, stop, restart or delete; or restart one task."""
    _need(context, Operation.ALTER)
    client, name, action = connect(context), context.form.get("connector", ""), context.form.get("action", "")
    where = context.url("connectors", "show", connector=name)
    if action == "task":
        task = context.form.get("task", "")
        if not (task.isascii() and task.isdigit() and len(task) < 10):
            raise PageError(f"{task[:40]!r} is no task.")
        client.restart_task(name, int(task))
        return context.done(f"Task {task} of {name} was restarted.", where)
    if action not in _ACTIONS:
        raise PageError(f"{action[:40]!r} is nothing that a connector does.")
    text, call = _ACTIONS[action]
    call(client, name)
    return context.done(f"{name} {text}.", context.url("connectors") if action == "delete" else where)


def edit(context: Context) -> Response:
    """The form: of a connector that is there, or of a new one once its class is chosen."""
    _need(context, Operation.ALTER)
    client, name, plugin = connect(context), context.query.get("connector", ""), context.query.get("class", "")
    if not name and not plugin:
        return context.page("connector_new.html", plugins=sorted(client.plugins(), key=lambda each: each.name))
    config = dict(client.connector(name).config) if name else {"connector.class": plugin}
    return _form(context, client, name, config, config if name else {}, is_first=not name)


def _form(
    context: Context,
    client: ConnectClient,
    name: str,
    config: Mapping[str, str],
    before: Mapping[str, str],
    *,
    is_first: bool,
) -> Response:
    """`is_first`: nobody has filled it in yet, so that what is missing is no error."""
    checks = client.validate(config)
    every = fields(config, checks, before)
    return context.page(
        "connector_edit.html",
        name=name,
        plugin=config.get("connector.class", ""),
        first=[field for field in every if field.is_first],
        others=[field for field in every if not field.is_first],
        errors=0 if is_first else sum(bool(check.errors) for check in checks),
        is_first=is_first,
    )


def save(context: Context) -> Response:
    """Have the worker check the settings, and take them if nothing is wrong; else show the form with the errors."""
    _need(context, Operation.ALTER)
    client, name = connect(context), context.form.get("connector", "")
    before = client.connector(name).config if name else {}
    try:
        config = config_of(context.form, before)
    except ValueError as error:
        raise PageError(f"Further settings: {error}.") from None
    if any(check.errors for check in client.validate(config)):
        return _form(context, client, name, config, before, is_first=False)
    called = name or config.get("name", "")
    if not called:
        raise PageError("The connector needs a name.")
    client.change(called, {**config, "name": called})
    return context.done(f"{called} was saved.", context.url("connectors", "show", connector=called))


PAGE = Page(
    "/connectors",
    "Connectors",
    [
        get("/connectors", show),
        get("/connectors/show", show_one),
        get("/connectors/edit", edit),
        post("/connectors/edit", save),
        post("/connectors/act", act),
    ],
)
