"""`moldau cluster join` and `leave`: add a node to a cluster, or remove one."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING

import click
from confluent_kafka import KafkaException

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.options import connection_options
from moldau.cli.common.output import confirm, message
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.quorum import nodes, quorum, remove_voter, unregister_broker
from moldau.client.config import Connection
from moldau.client.errors import error_text
from moldau.client.model import PartitionInfo
from moldau.client.reassignment.planner import PlacementImpossible, plan
from moldau.client.reassignment.reassignments import constrained_topics, list_reassignments, reassign, target_replicas
from moldau.core.base.errors import ConfigError, MoldauError
from moldau.core.base.options import INT_MAX

if TYPE_CHECKING:
    from moldau.core.server.cluster.join_security import JoinSecurity

AUTO_JOIN = "controller.quorum.auto.join.enable"
LOOK_S = 0.5
IDLE_LOOKS = 10  # a broker learns slightly later than the controller that a reassignment has finished
ELECTION_LOOKS = 20
NODE_ID = click.IntRange(0, INT_MAX)


@click.command()
@click.option("--id", "node_id", type=NODE_ID, help="The new node's id.  [default: the next free one]")
@click.option(
    "--controller", metavar="HOST:PORT", default="", help="Also make it a controller, reachable at this address."
)
@click.option("--save", type=click.File("w", lazy=True), metavar="FILE", help="Write the settings to a file.")
@connection_options
def join(connection: Connection, node_id: int | None, controller: str, save: click.utils.LazyFile | None) -> None:
    """Print the settings for a new node to join the cluster.

    They include a running broker's security settings, except secrets. If the node cannot join, the error says why.
    An id counts as free until its node runs, so use --id when you prepare several nodes.

    \b
    Example: add a broker
      moldau cluster join --save node-2.properties
      moldau serve -c node-2.properties --data-dir node-2 --listener 9094
    """
    from moldau.core.server.cluster.join_settings import ExistingCluster, next_node_id, settings_to_join

    found = nodes(connection)
    cluster = ExistingCluster(found.cluster_id, found.levels, found.brokers, found.controllers, found.listener)
    node_id = next_node_id(cluster) if node_id is None else node_id
    try:
        settings = settings_to_join(cluster, node_id, controller)
    except ConfigError as error:
        raise CliError(str(error)) from None
    security = _security_settings(connection, sorted(found.brokers.keys() - found.away), found.listener)
    lines = [f"{name}={_escaped(value)}" for name, value in {**settings, **security.settings}.items()]
    if security.secrets:
        lines += ["# Brokers do not reveal secrets. Copy these from another node:"]
        lines += [f"#{name}=" for name in security.secrets]
    text = "".join(f"{line}\n" for line in lines)
    if save is None:
        click.echo(text, nl=False)
    else:
        save.write(text)
    file = "FILE" if save is None else save.name
    second = f" --listener {found.listener}://{controller}" if controller else ""
    prefixes = ["" if name == "PLAINTEXT" else f"{name}://" for name in security.listeners] or [""]
    listeners = " ".join(f"--listener {prefix}HOST:PORT" for prefix in prefixes)
    message(f"node {node_id} can join: moldau serve -c {file} --data-dir DIR {listeners}{second}")
    if security.secrets:
        message(f"first fill in {', '.join(security.secrets)}")
    if stores := sorted({path for name, path in security.settings.items() if name.endswith("store.location")}):
        message(f"the node needs {' and '.join(stores)}; its certificate must contain its host name")


def _security_settings(connection: Connection, running: list[int], controller_listener: str) -> JoinSecurity:
    """Those of the first running broker. Warns if they cannot be read."""
    from moldau.core.server.cluster.join_security import security_to_join

    try:
        entries = Admin(connection).broker_configs(running[0]) if running else []
    except (KafkaException, MoldauError) as error:
        reason = error_text(error)
        message(f"warning: copy the security settings from another node, because they cannot be read: {reason}")
        entries = []
    configured = {entry.name: entry.value for entry in entries if entry.source != "DEFAULT_CONFIG"}
    return security_to_join(configured, controller_listener)


def _escaped(value: str) -> str:
    """For a properties file. Principal mapping rules have backslashes."""
    return value.replace("\\", "\\\\").replace("\n", "\\n")


@click.command()
@click.argument("node", metavar="ID", type=NODE_ID)
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connection_options
def leave(connection: Connection, node: int, yes: bool) -> None:
    """Remove node ID from the cluster.

    First reassigns its partitions to other brokers. If the node is running, stop it afterwards and run the command
    again to unregister it. Also works for a node that is permanently gone. It is safe to interrupt and repeat.
    If one of its partitions has no leader, the command reports that and changes nothing.
    """
    from moldau.core.server.cluster.join_settings import static_quorum_problem

    found = nodes(connection)
    voters = {each.id: each.directory_id for each in quorum(connection).voters}
    if node not in found.brokers and node not in voters:
        raise CliError(f"node {node} was not found", code=Exit.NOT_FOUND, hint="`moldau cluster brokers` lists them")
    runs = node in found.brokers and node not in found.away
    admin = Admin(connection)
    if node in voters:
        if problem := static_quorum_problem(found.levels):
            raise CliError(problem, hint="replace a lost controller with a node that has its id and address")
        _check_voter_removal(admin, node, len(voters), runs=runs)
    _drain(connection, admin, node, yes=yes)
    if runs:
        if node in voters and not _auto_joins(admin, node):
            remove_voter(connection, node, voters[node])
            _wait_until_observer(connection, node)
        message(f"node {node} has been drained: stop it, then run this command again")
        return
    if node in voters:
        remove_voter(connection, node, voters[node])
    if node in found.brokers:
        unregister_broker(connection, node)
    message(f"node {node} has left the cluster")


def _check_voter_removal(admin: Admin, node: int, voters: int, *, runs: bool) -> None:
    """Raise CliError if the remaining controllers would have no majority."""
    if voters == 1:
        hint = "`moldau cluster join --controller HOST:PORT` adds another one"
        raise CliError(f"node {node} is the only controller", hint=hint)
    if voters == 2 and runs and _auto_joins(admin, node):
        raise CliError(
            f"with only two controllers, the other one would lose its majority when node {node} stops",
            hint=f"add a third one, or restart node {node} with -X {AUTO_JOIN}=false first",
        )


def _wait_until_observer(connection: Connection, node: int) -> None:
    """Wait a few seconds until the node is an observer. A former active controller must first find the new one.

    If it were stopped earlier, it could not do a controlled shutdown and would count as running for a while.
    """
    for _ in range(ELECTION_LOOKS):
        with suppress(MoldauError, OSError):  # no active controller at the moment
            if any(each.id == node and each.role == "observer" for each in quorum(connection).replicas):
                return
        time.sleep(LOOK_S)


def _auto_joins(admin: Admin, node: int) -> bool:
    """Whether the controller automatically becomes a voter again while it runs."""
    return any(entry.name == AUTO_JOIN and entry.value == "true" for entry in admin.broker_configs(node))


def _drain(connection: Connection, admin: Admin, node: int, *, yes: bool) -> None:
    """Reassign all of a node's replicas to other brokers, and wait until that is done."""
    held = _replicas_on(admin, node)
    if not held:
        return
    only_there = [f"{topic}-{index}" for (topic, index), part in held.items() if part.leader < 0]
    if only_there:
        raise CliError(
            f"no other broker has all records of {', '.join(sorted(only_there)[:5])}",
            hint=f"restart node {node}, delete the topic, or accept the loss with `moldau cluster elect --unclean`",
        )
    racks = {broker.id: broker.rack or "" for broker in admin.description().brokers if broker.id != node}
    moving = list_reassignments(connection)  # for example from an earlier run of this command
    now = {(topic.name, part.id): part.replicas for topic in admin.topics() for part in topic.partitions}
    every = target_replicas(now, moving)
    mine = {key: replicas for key, replicas in every.items() if node in replicas}
    others = [replicas for key, replicas in every.items() if key not in mine]
    try:
        moves = plan(
            mine, racks, confined=constrained_topics(connection, sorted({key[0] for key in mine})), besides=others
        )
    except PlacementImpossible as error:
        hint = "add a broker, or lower the replication factor: `moldau reassign plan --replication-factor`"
        raise CliError(str(error), hint=hint) from None
    if moves:
        confirm(f"Reassign the {len(mine)} partitions of node {node} to other brokers?", yes=yes)
        reassign(connection, {(move.topic, move.partition): move.after for move in moves})
    _wait_until_empty(connection, admin, node)


def _wait_until_empty(connection: Connection, admin: Admin, node: int) -> None:
    """Wait until the node has no replicas. Raises CliError if some are not being reassigned."""
    said = idle = 0
    while held := _replicas_on(admin, node):
        idle = 0 if any(node in each.removing for each in list_reassignments(connection)) else idle + 1
        if idle >= IDLE_LOOKS:
            names = ", ".join(f"{topic}-{index}" for topic, index in sorted(held)[:5])
            raise CliError(
                f"node {node} still has {names}: they are new, or their reassignment was cancelled",
                hint="run this command again",
            )
        if len(held) != said:
            said = len(held)
            message(f"{said} partitions are still being copied")
        time.sleep(LOOK_S)


def _replicas_on(admin: Admin, node: int) -> dict[tuple[str, int], PartitionInfo]:
    return {
        (topic.name, part.id): part for topic in admin.topics() for part in topic.partitions if node in part.replicas
    }
