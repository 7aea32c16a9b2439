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


def rows_of(found: ClusterSnapshot, copies: Copies) -> list[dict[str, Any]]:
    """A row for every broker, including those that are down. `copies` do not count as out of sync."""
    leads: Counter[int] = Counter()
    replicas: Counter[int] = Counter()
    behind: Counter[int] = Counter()
    for topic, part in found.state.partitions():
        leads[part.leader] += 1
        replicas.update(part.replicas)
        behind.update(lagging_replicas((topic, part.id), part.replicas, part.isr, copies))
    size: Counter[int] = Counter()
    for each in found.directories or ():
        size[each.broker] += each.bytes
    there = {broker.id: broker for broker in found.state.brokers}
    return [
        {
            "id": node,
            "address": f"{there[node].host}:{there[node].port}" if node in there else None,
            "rack": there[node].rack if node in there else None,
            "leads": leads[node],
            "replicas": replicas[node],
            "behind": behind[node],
            "bytes": size.get(node),
        }
        for node in sorted(there.keys() | found.state.missing)
    ]


def _copies(context: PageContext, found: ClusterSnapshot) -> Copies:
    return new_replicas(context.login, (part for _, part in found.state.partitions()), found)


@PAGE.get("/brokers")
def show(context: PageContext) -> Response:
    """The list, the disks and the controllers."""
    found, age_s, problem = latest_snapshot(context.login)
    return context.page(
        "brokers.html",
        age_s=age_s,
        problem=problem,
        page=paginate(rows_of(found, _copies(context, found)), context.query, "id", COLUMNS),
        seen=found,
        may_move=context.may_change_cluster(found.state.operations, AclOperation.ALTER),
    )


@PAGE.get("/brokers/show")
def show_one(context: PageContext) -> Response:
    """A broker's directories and settings."""
    node = parse_id(context.query.get("id", ""), "broker id")
    found, age_s, problem = latest_snapshot(context.login)
    rows = {row["id"]: row for row in rows_of(found, _copies(context, found))}
    if node not in rows:
        raise NotFound(f"Broker {node} is not in the cluster.")
    q, everything = context.query.get("q", ""), context.query.get("all") == "1"
    settings: list[ConfigDescription] = []
    refused = ""
    if node in found.state.alive:
        settings, _, refused = context.login.cached_with_brokers(
            f"settings {node}", lambda brokers: _settings(brokers, node)
        )
    return context.page(
        "broker.html",
        age_s=age_s,
        problem=problem or refused,
        row=rows[node],
        directories=[each for each in found.directories or () if each.broker == node],
        settings=[each for each in settings if (everything or q or not each.is_default) and q.lower() in each.name],
        q=q,
        everything=everything,
        may_alter=context.may_change_cluster(found.state.operations, AclOperation.ALTER_CONFIGS),
    )


def _settings(brokers: BrokerPool, node: int) -> list[ConfigDescription]:
    brokers.refresh()
    return describe_broker_configs(brokers, node)


@PAGE.post("/brokers/settings")
def change(context: PageContext) -> Response:
    """Set a dynamic broker config, or remove it."""
    node, name = parse_id(context.form.get("id", ""), "broker id"), context.form.get("name", "").strip()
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
