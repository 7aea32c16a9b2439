"""The broker pages: replicas, log directories, configs and the controller quorum."""

from __future__ import annotations

from collections import Counter
from typing import Any

from starlette.responses import Response

from moldau.client.admin.configs import alter_broker_configs, describe_broker_configs
from moldau.client.diagnostics.balancer_copies import Copies, lagging_replicas
from moldau.client.errors import NotFound
from moldau.client.model import ConfigDescription
from moldau.client.net.broker_pool import BrokerPool
from moldau.console.errors import PageError, parse_id
from moldau.console.monitoring.cluster_monitor import ClusterSnapshot, latest_snapshot
from moldau.console.monitoring.new_replicas import new_replicas
from moldau.console.page import ConsolePage, PageContext
from moldau.console.rendering.tables import paginate
from moldau.security.acl import AclOperation

PAGE = ConsolePage("/brokers", "Brokers")
COLUMNS = ("id", "address", "rack", "leads", "replicas", "behind", "bytes")


def rows_of(snapshot: ClusterSnapshot, copies: Copies) -> list[dict[str, Any]]:
    """Return a table row for every broker, even if it is down.

    `copies` has the replicas that reassignments are still adding. They do not count as out of sync.
    """
    leads: Counter[int] = Counter()
    replicas: Counter[int] = Counter()
    behind: Counter[int] = Counter()
    for topic, part in snapshot.state.partitions():
        leads[part.leader] += 1
        replicas.update(part.replicas)
        behind.update(lagging_replicas((topic, part.id), part.replicas, part.isr, copies))
    size: Counter[int] = Counter()
    for directory in snapshot.directories or ():
        size[directory.broker] += directory.bytes
    running = {broker.id: broker for broker in snapshot.state.brokers}
    return [
        {
            "id": node,
            "address": f"{running[node].host}:{running[node].port}" if node in running else None,
            "rack": running[node].rack if node in running else None,
            "leads": leads[node],
            "replicas": replicas[node],
            "behind": behind[node],
            "bytes": size.get(node),
        }
        for node in sorted(running.keys() | snapshot.state.missing)
    ]


def _copies(context: PageContext, snapshot: ClusterSnapshot) -> Copies:
    """Return the replicas that reassignments are still adding anywhere in the cluster."""
    return new_replicas(context.login, (part for _, part in snapshot.state.partitions()), snapshot)


@PAGE.get("/brokers")
def show(context: PageContext) -> Response:
    """Show the brokers, their disks and the controllers."""
    snapshot = context.showing(latest_snapshot(context.login))
    page = paginate(rows_of(snapshot, _copies(context, snapshot)), context.query, "id", COLUMNS)
    may_move = context.may_change_cluster(snapshot.state.operations, AclOperation.ALTER)
    return context.page("brokers.html", page=page, seen=snapshot, may_move=may_move)


@PAGE.get("/brokers/show")
def show_one(context: PageContext) -> Response:
    """Show one broker's log directories and configs."""
    node = parse_id(context.query.get("id", ""), "broker id")
    snapshot = context.showing(latest_snapshot(context.login))
    rows = {row["id"]: row for row in rows_of(snapshot, _copies(context, snapshot))}
    if node not in rows:
        raise NotFound(f"Broker {node} is not in the cluster.")
    q = context.query.get("q", "")
    everything = context.query.get("all") == "1"
    settings: list[ConfigDescription] = []
    refused = ""
    if node in snapshot.state.alive:
        settings, _, refused = context.login.cached_with_brokers(
            f"settings {node}", lambda brokers: _settings(brokers, node)
        )
    return context.page(
        "broker.html",
        problem=context.refresh_problem or refused,
        row=rows[node],
        directories=[log_dir for log_dir in snapshot.directories or () if log_dir.broker == node],
        settings=[row for row in settings if (everything or q or not row.is_default) and q.lower() in row.name],
        q=q,
        everything=everything,
        may_alter=context.may_change_cluster(snapshot.state.operations, AclOperation.ALTER_CONFIGS),
    )


def _settings(brokers: BrokerPool, node: int) -> list[ConfigDescription]:
    brokers.refresh()
    return describe_broker_configs(brokers, node)


@PAGE.post("/brokers/settings")
def change(context: PageContext) -> Response:
    """Set a dynamic broker config, or remove it."""
    node = parse_id(context.form.get("id", ""), "broker id")
    name = context.form.get("name", "").strip()
    everywhere = context.form.get("everywhere") == "1"
    if not name:
        raise PageError("Enter the name of a setting.")
    with context.login.brokers() as brokers:
        brokers.refresh()
        target = None if everywhere else node
        if context.form.get("back"):
            alter_broker_configs(brokers, target, {}, [name])
        else:
            alter_broker_configs(brokers, target, {name: context.form.get("value", "")})
    where = context.url("brokers", "show", id=node)
    return context.done(f"{name} was changed on {'all brokers' if everywhere else f'broker {node}'}.", where)
