"""`moldau cluster balancer` and `maintenance`: show the balancer, and pause it for work on a node."""

from __future__ import annotations

import sys
import time
from functools import partial

import click
import msgspec

from moldau.cli.cluster.balancer_text import status_lines
from moldau.cli.cluster.node_membership import NODE_ID
from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.options import connection_options, output_option
from moldau.cli.common.output import emit_object, emit_rows, message, read_if_reachable
from moldau.client.admin.balancer import balancer_status
from moldau.client.admin.configs import alter_default_list
from moldau.client.admin.propagation import read_until
from moldau.client.admin.quorum import NO_CONTROLLER, nodes
from moldau.client.config import Connection
from moldau.client.errors import NoQuorum
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import KafkaError
from moldau.core.placement.config import MAINTENANCE
from moldau.core.placement.status import BalancerStatus

WATCH_S = 2.0
PROPAGATION_S = 5.0


@click.command()
@click.option("--all", "everything", is_flag=True, help="List up to 200 moves of each kind instead of 5.")
@click.option("-w", "--watch", is_flag=True, help="Repeat every two seconds.")
@connection_options
@output_option
def balancer(connection: Connection, output: str, everything: bool, watch: bool) -> None:
    """Show the balancer's state, each broker's load, and the moves.

    While the balancer is off or paused, the planned moves are what it would do. A broker's traffic is the produce rate
    of its replicas, and its disk usage includes other files. A move lists the replicas before and after it, with the
    preferred leader first. The time left assumes the throttled rate.

    \b
    Examples:
      moldau cluster balancer --watch
      moldau cluster alter --default --set moldau.balancer.enable=true
    """
    while True:
        status = read_if_reachable(partial(_status, connection)) if watch else _status(connection)
        if status is not None:
            if watch and output == "table" and sys.stdout.isatty():
                click.clear()
            lines = partial(status_lines, status, int(time.time() * 1000), everything=everything)
            emit_object(output, msgspec.to_builtins(status), lines)
        if not watch:
            return
        time.sleep(WATCH_S)


@click.command()
@click.argument("node", metavar="[ID]", type=NODE_ID, required=False)
@click.option("--end", is_flag=True, help="Remove the node's mark.")
@connection_options
@output_option
def maintenance(connection: Connection, output: str, node: int | None, end: bool) -> None:
    """Mark a node for maintenance, or list the marked nodes.

    While any node is marked, the balancer starts no move, so it does not replace the replicas of a broker that you
    have stopped. Running moves continue. The mark neither stops the node nor moves its leaders, and it does not expire.

    The node may be down, or only a controller. The marks are stored in moldau.balancer.maintenance.nodes.

    \b
    Examples:
      moldau cluster maintenance 2
      moldau cluster maintenance 2 --end
    """
    if end and node is None:
        raise CliError("--end needs the ID of a node", code=Exit.USAGE, hint="`moldau cluster maintenance` lists them")
    status = _status(connection)
    if node is not None:
        if not end:
            _require_node(connection, node)
        was_marked = node in status.maintenance_nodes
        status = _set_mark(connection, node, is_marked=not end)
        message(_outcome(status, node, was_marked=was_marked))
    states = {broker.id: broker.state for broker in status.brokers}
    rows = [{"node": id, "broker_state": states.get(id)} for id in status.maintenance_nodes]
    if rows or output != "table":
        emit_rows(output, ("node", "broker_state"), rows)
    elif node is None:
        message("no node is marked for maintenance")


def _require_node(connection: Connection, node: int) -> None:
    cluster = nodes(connection)
    if node not in (known := sorted({*cluster.brokers, *cluster.controllers})):
        hint = f"the cluster's nodes are {', '.join(map(str, known))}"
        raise CliError(f"node {node} was not found", code=Exit.NOT_FOUND, hint=hint)


def _set_mark(connection: Connection, node: int, *, is_marked: bool) -> BalancerStatus:
    """Set or remove a node's maintenance mark, and return the balancer's new status.

    The call waits until the balancer has seen the change, so that the node can be stopped right afterwards. Raise
    CliError if that takes too long.
    """

    def is_applied(status: BalancerStatus) -> bool:
        return (node in status.maintenance_nodes) == is_marked

    with BrokerPool(connection) as brokers:
        alter_default_list(brokers, MAINTENANCE, str(node), is_listed=is_marked)
    status = read_until(partial(_status, connection), is_applied, PROPAGATION_S)
    if not is_applied(status):
        hint = f"`moldau cluster config` shows whether a node has its own value of {MAINTENANCE}"
        raise CliError("the change is stored, but the active controller has not applied it", hint=hint)
    return status


def _outcome(status: BalancerStatus, node: int, *, was_marked: bool) -> str:
    """Return the message to print after a node's maintenance mark was set or removed."""
    if node not in status.maintenance_nodes:
        return f"the maintenance of node {node} has ended" if was_marked else f"node {node} was not marked"
    effect = "the balancer is paused" if status.enabled else "the balancer is off; if enabled, it stays paused"
    running = f"\nrunning moves continue: {len(status.running)}" if status.running else ""
    return f"node {node} is marked: {effect} until `moldau cluster maintenance {node} --end`{running}"


def _status(connection: Connection) -> BalancerStatus:
    """Return the balancer's status. Raise CliError if the cluster offers no balancer."""
    try:
        with BrokerPool(connection) as brokers:
            status = balancer_status(brokers)
    except KafkaError as error:
        if error.code in NO_CONTROLLER:
            raise NoQuorum(connection.bootstrap) from None
        raise
    if status is None:
        raise CliError(
            "no balancer: the cluster runs Apache Kafka or an earlier release of Moldau, or you are a tenant",
            hint="`moldau reassign plan` plans moves on any cluster",
        )
    return status
