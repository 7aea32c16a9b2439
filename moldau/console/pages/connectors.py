"""The connector pages, for `moldau connect` and Kafka Connect: status, errors, configs and actions.

A worker may run without authentication, so the console checks permissions itself. Changes need ALTER on the cluster,
and viewing configs needs DESCRIBE_CONFIGS.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from typing import NamedTuple

from starlette.responses import Response

from moldau.client.connect_rest import ConnectClient, ConnectorStatus, ConnectRejected, connector_topics, sink_group
from moldau.client.consumer.record_counts import total_count
from moldau.client.declarative.items import INTERNAL_TOPICS
from moldau.client.errors import NotFound
from moldau.console.errors import PageError, input_errors, parse_id
from moldau.console.forms.connector_form import config_of, fields, redacted_config
from moldau.console.monitoring.cluster_monitor import latest_snapshot
from moldau.console.monitoring.topic_counts import count_records
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.topics.listing import load_topics
from moldau.console.rendering.tables import paginate
from moldau.console.services import cached_connectors, connect, visible_connectors
from moldau.core.base.java_regex import compile_java
from moldau.security.acl import AclOperation

PAGE = ConsolePage("/connectors", "Connectors")
HIDDEN_TEXT = "the text is hidden, because it may hold data that you may not see. See the worker's log."
_CLASS = re.compile(r"[A-Za-z_][\w.$]*")
COLUMNS = ("name", "kind", "state", "tasks", "failed")


def _require(context: PageContext, operation: AclOperation) -> None:
    if not context.may(operation):
        raise PageError(f"You need {operation.name} on the cluster for this.", 403)


@PAGE.get("/connectors")
def show(context: PageContext) -> Response:
    """Show the list of connectors, or explain how to configure a worker if there is none."""
    if not context.options.connect:
        return context.page(
            "absent.html",
            title="Connectors",
            missing="No Kafka Connect worker is configured.",
            step="Start the console with its address:",
            example=context.service_option("connect", "http://localhost:8083"),
        )
    client = connect(context)
    connectors = context.showing(cached_connectors(context))
    q = context.query.get("q", "")
    rows = [
        {
            "name": connector.name,
            "kind": connector.kind,
            "state": connector.state,
            "tasks": len(connector.tasks),
            "running": sum(task.state == "RUNNING" for task in connector.tasks),
            "failed": connector.failed,
            "waiting": connector.waiting,
            "what": connector.config.get("connector.class", "").rpartition(".")[2],
        }
        for connector in connectors
        if q.lower() in connector.name.lower()
    ]
    page = paginate(rows, context.query, "-failed", COLUMNS)
    may_alter = context.may(AclOperation.ALTER)
    return context.page("connectors.html", page=page, q=q, where=client.url, may_alter=may_alter)


@PAGE.get("/connectors/show")
def show_one(context: PageContext) -> Response:
    """Show one connector: its tasks with their errors, its config and its offsets."""
    client = connect(context)
    name = context.query.get("connector", "")
    try:
        connector = client.connector(name)
    except ConnectRejected as error:
        if error.status == 404:
            raise NotFound(f"Connector {name} does not exist.") from None
        raise
    view = latest_snapshot(context.login).value
    if not visible_connectors([connector], view.state, view.groups):
        raise NotFound(f"Connector {name} does not exist.")
    try:
        offsets = client.offsets(name)
    except ConnectRejected:
        offsets = []  # an older or starting worker cannot report offsets
    may_see = context.may(AclOperation.DESCRIBE_CONFIGS)
    if not may_see or context.masks.touches(connector_topics(connector.config)):
        connector = _without_error_messages(connector)
        if connector.kind == "source" and context.options.masking.follows_origins:
            offsets = []  # a snapshot's cursor has the key of a row
    return context.page(
        "connector.html",
        connector=connector,
        config=redacted_config(connector.config) if may_see else None,
        offsets=offsets[:100] if may_see else [],
        reason=reason,
        lag=sink_lag(context, connector) if connector.kind == "sink" else None,
        may_alter=context.may(AclOperation.ALTER),
    )


class SinkLag(NamedTuple):
    """A sink connector's lag. `records` is None if unknown, and `group` is empty if the user sees no group."""

    records: int | None
    group: str
    is_exact: bool = True


def sink_lag(context: PageContext, sink: ConnectorStatus) -> SinkLag:
    """Return a sink connector's lag in the topics that the user may see, even if the sink has no group yet.

    Without a committed offset, a sink starts at the oldest record.
    """
    name = sink_group(sink)
    group = latest_snapshot(context.login).value.groups.get(name)
    listing, _, problem = context.login.cached_with_brokers("topics", load_topics)
    keys = [key for topic in subscribed(sink.config, listing.topics) for key in listing.topics[topic].keys]
    committed = {} if group is None else group.group.committed
    # If the sink's group is not visible, ACLs may be hiding it, so the lag is unknown. A failed sink is the exception:
    # it is assumed never to have created its group.
    if not keys or any(key not in listing.ends for key in keys) or (group is None and not sink.failed):
        return SinkLag(None, name if group else "")
    starts = {key: max(committed.get(key, 0), listing.starts.get(key, 0)) for key in keys}
    topics = [listing.topics[topic] for topic in {topic for topic, _ in keys}]
    counts = count_records(context.login, f"sink:{sink.name}", topics, starts, listing.ends, fetch=not problem)
    unread = total_count(counts.values())
    return SinkLag(unread.records, name if group else "", unread.is_exact)


def subscribed(config: Mapping[str, str], topics: Collection[str]) -> list[str]:
    """Return which of the given topics are read by a sink connector with this config."""
    named = {name.strip() for name in config.get("topics", "").split(",")}
    try:
        pattern = compile_java(config.get("topics.regex", ""))
    except ValueError:  # the pattern may be valid for a Java worker, but cannot be evaluated here
        return []
    omitted = {*INTERNAL_TOPICS, config.get("errors.deadletterqueue.topic.name")}
    return [topic for topic in topics if topic in named or (topic not in omitted and pattern.fullmatch(topic))]


def _without_error_messages(status: ConnectorStatus) -> ConnectorStatus:
    """Return a connector's status with each error reduced to its class, since messages may quote records."""
    tasks = tuple(replace(task, trace=_kind(task.trace)) for task in status.tasks)
    return replace(status, trace=_kind(status.trace), tasks=tasks)


def _kind(trace: str) -> str:
    """Reduce a stack trace to its exception class and a note that the message is hidden."""
    name = reason(trace).partition(":")[0]
    return f"{name if _CLASS.fullmatch(name) else 'Error'}: {HIDDEN_TEXT}" if trace else ""


def reason(trace: str) -> str:
    """Return the line of a stack trace that names the error: the last in Python, the first in Java."""
    lines = [line.strip() for line in trace.splitlines() if line.strip()]
    if not lines:
        return ""
    return lines[-1] if trace.startswith("Traceback") else lines[0]


_ACTIONS: Mapping[str, tuple[str, Callable[[ConnectClient, str], None]]] = {
    "pause": ("was paused", ConnectClient.pause),
    "resume": ("was resumed", ConnectClient.resume),
    "stop": ("was stopped", ConnectClient.stop),
    "restart": ("was restarted", ConnectClient.restart),
    "reset": ("starts from the beginning when it is resumed", ConnectClient.delete_offsets),
    "delete": ("was deleted", ConnectClient.delete),
}


@PAGE.post("/connectors/act")
def act(context: PageContext) -> Response:
    """Run the form's action on a connector: pause, resume, stop, restart, reset, delete, or restart a task."""
    _require(context, AclOperation.ALTER)
    client = connect(context)
    name = context.form.get("connector", "")
    action = context.form.get("action", "")
    where = context.url("connectors", "show", connector=name)
    if action == "task":
        task = parse_id(context.form.get("task", ""), "task id")
        client.restart_task(name, task)
        return context.done(f"Task {task} of {name} was restarted.", where)
    if action not in _ACTIONS:
        raise PageError(f"{action[:40]!r} is not a connector action.")
    text, call = _ACTIONS[action]
    call(client, name)
    return context.done(f"{name} {text}.", context.url("connectors") if action == "delete" else where)


@PAGE.get("/connectors/edit")
def edit(context: PageContext) -> Response:
    """Show the config form of a connector. For a new connector, first let the user choose its class."""
    _require(context, AclOperation.ALTER)
    client = connect(context)
    name = context.query.get("connector", "")
    plugin = context.query.get("class", "")
    if not name and not plugin:
        return context.page("connector_new.html", plugins=sorted(client.plugins(), key=lambda item: item.name))
    config = dict(client.connector(name).config) if name else {"connector.class": plugin}
    return _form(context, client, name, config, config if name else {}, is_first=not name)


def _form(
    context: PageContext,
    client: ConnectClient,
    name: str,
    config: Mapping[str, str],
    before: Mapping[str, str],
    *,
    is_first: bool,
) -> Response:
    """Validate a connector's config and render its form. `is_first` suppresses errors before the first submit."""
    checks = client.validate(config)
    all_fields = fields(config, checks, before)
    return context.page(
        "connector_edit.html",
        name=name,
        plugin=config.get("connector.class", ""),
        first=[field for field in all_fields if field.is_first],
        others=[field for field in all_fields if not field.is_first],
        errors=0 if is_first else sum(bool(check.errors) for check in checks),
        is_first=is_first,
    )


@PAGE.post("/connectors/edit")
def save(context: PageContext) -> Response:
    """Validate a connector's config on the worker and save it, or show the form again with the errors."""
    _require(context, AclOperation.ALTER)
    client = connect(context)
    name = context.form.get("connector", "")
    before = client.connector(name).config if name else {}
    with input_errors("Further settings: "):
        config = config_of(context.form, before)
    if name:
        config["name"] = name  # the worker needs the name to look up the stored secrets
    if any(check.errors for check in client.validate(config)):
        return _form(context, client, name, config, before, is_first=False)
    called = name or config.get("name", "")
    if not called:
        raise PageError("The connector needs a name.")
    client.change(called, {**config, "name": called})
    return context.done(f"{called} was saved.", context.url("connectors", "show", connector=called))
