"""`moldau storage`: inspect, format and recover data directories, without a broker."""

from __future__ import annotations

import os
from typing import Any

import click

from moldau.cli.broker.serve import load_settings, stored_join_settings
from moldau.cli.common.data_dir import data_dir_option
from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.option_kinds import file_option, pairs_option, repeated_option
from moldau.cli.common.options import option_group, output_option
from moldau.cli.common.output import confirm, emit_rows, message
from moldau.cli.common.platform_defaults import platform_data_settings
from moldau.cli.security.user import password_from
from moldau.core.base.files import OsFiles
from moldau.core.config.node_config import NodeConfig, parse_node_config
from moldau.core.offline.quorum_recovery.probe import probe_peers
from moldau.core.offline.quorum_recovery.report import refusal, report
from moldau.core.offline.quorum_recovery.survivor import StoppedNode, stopped_node
from moldau.core.offline.storage_tool import (
    COLUMNS,
    FORMATTED,
    InitialQuorum,
    describe,
    directories_of,
    format_directories,
    random_id,
)

settings_options = option_group(
    data_dir_option,
    repeated_option("-c", "--config", "files", metavar="FILE", help="A server.properties or a .toml file."),
    pairs_option("-X", "overrides", help="Set a broker config."),
)


@click.group()
def storage() -> None:
    """Show and format data directories, also Apache Kafka's, without a running broker."""


@storage.command()
@settings_options
@output_option
def info(output: str, **options: Any) -> int:
    """Show the cluster and node id of each data directory.

    Exits with 3 if any directory is unformatted.

    \b
    Example:
      moldau storage info --data-dir data
    """
    rows = [describe(path) for path in directories_of(running_settings_of(**options))]
    emit_rows(output, COLUMNS, rows)
    return Exit.OK if all(row["state"] == FORMATTED for row in rows) else Exit.NOT_FOUND


@storage.command("format")
@click.option("-t", "--cluster-id", metavar="ID", default="", help="The cluster id.  [default: a new one]")
@click.option("--ignore-formatted", is_flag=True, help="Skip directories that are already formatted.")
@click.option("--user", metavar="NAME", help="Create an initial SCRAM user.")
@file_option(
    "--password-file",
    allow_dash=True,
    help="Read the initial user's password from FILE's first line; - for standard input.  [default: prompt]",
)
@click.option("--standalone", is_flag=True, help="Start a controller quorum with this node as its only voter.")
@click.option(
    "--initial-controllers",
    metavar="LIST",
    default="",
    help="The initial voters, identical on every voter: ID@HOST:PORT:DIRECTORY_ID, separated by commas.",
)
@click.option("--no-initial-controllers", is_flag=True, help="This node joins an existing controller quorum.")
@pairs_option(
    "--feature", "levels", metavar="NAME=LEVEL", help="The level of a feature in a new cluster; may be repeated."
)
@settings_options
@output_option
def format_command(
    output: str,
    cluster_id: str,
    ignore_formatted: bool,
    user: str | None,
    password_file: str | None,
    levels: tuple[tuple[str, str], ...],
    standalone: bool,
    initial_controllers: str,
    no_initial_controllers: bool,
    **options: Any,
) -> None:
    """Format new data directories for this node.

    `serve` does this automatically. Use this command to choose the cluster id, an initial user or the initial
    controllers.

    \b
    Examples:
      moldau storage format -t "$(moldau storage random-uuid)" -X log.dirs=/a,/b
      moldau storage format --user admin -c server.properties
    """
    settings = settings_of(**options)
    paths = directories_of(settings)
    taken = [path for path in paths if describe(path)["state"] == FORMATTED]
    if taken and (user or not ignore_formatted):
        hint = "`moldau user create` adds more users" if user else "--ignore-formatted skips it"
        raise CliError(f"{taken[0]} is formatted already", hint=hint)
    users = {user: password_from(user, password_file=password_file, generate=False)} if user else {}
    for name, level in levels:
        if not level.isdecimal():
            raise CliError(f"--feature {name}={level}: the level is not a number", code=Exit.USAGE)
    quorum = InitialQuorum(standalone, initial_controllers, no_initial_controllers)
    format_directories(settings, cluster_id, users, quorum=quorum, levels={name: int(level) for name, level in levels})
    emit_rows(output, COLUMNS, [describe(path) for path in paths])


@storage.command("recover-quorum")
@click.option("--dry-run", is_flag=True, help="Run the checks and show what may be lost, but change nothing.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option(
    "--metadata-from",
    type=click.Path(exists=True, file_okay=False),
    metavar="DIR",
    help="Use the longer metadata log of a stopped broker. DIR has its meta.properties and __cluster_metadata-0.",
)
@click.option("--rejoin", is_flag=True, help="Drop this node's conflicting metadata, to rejoin a recovered quorum.")
@repeated_option("--listener", "listeners", metavar="ADDRESS", help="As for `moldau serve`.")
@click.option("--profile", metavar="NAME", help="As for `moldau serve --join`.")
@click.option("--command-config", metavar="FILE", help="As for `moldau serve --join`.")
@settings_options
def recover_quorum(
    *,
    dry_run: bool,
    yes: bool,
    metadata_from: str | None,
    rejoin: bool,
    profile: str | None,
    command_config: str | None,
    **options: Any,
) -> None:
    """Make this stopped controller the only voter, after a majority of the controllers is lost for good.

    This can lose the latest metadata changes, so first try to bring a majority back. Run the command on one node only,
    with that node's `moldau serve` options, except --join. Leave the other surviving nodes running, so that their logs
    can be compared.

    The command refuses if a quorum responds or could form, or if another node has a longer metadata log. Otherwise it
    shows what may be lost and the next steps, and asks for confirmation. It keeps a copy of the metadata log, and is
    safe to interrupt. A static quorum becomes dynamic.

    A lost node that returns follows the new quorum. If it has metadata that the recovery dropped, it stops instead. Run
    this command with --rejoin on that node to drop the metadata there too. Partitions that are then no longer assigned
    to the node are renamed to *-stray.

    \b
    Examples:
      moldau storage recover-quorum -c server.properties --dry-run
      moldau storage recover-quorum -c server.properties
    """
    if rejoin and metadata_from:
        raise CliError("--rejoin and --metadata-from exclude each other", code=Exit.USAGE)
    sources = {**options, "dev": False, "offline": True}
    derived = stored_join_settings(profile, command_config, **sources)
    configs = parse_node_config(load_settings(**sources, derived=derived).values)
    with stopped_node(OsFiles(), configs) as node:
        if rejoin:
            _rejoin(node, dry_run=dry_run, yes=yes)
        else:
            _recover(node, configs, metadata_from, dry_run=dry_run, yes=yes)


def _recover(node: StoppedNode, configs: NodeConfig, metadata_from: str | None, *, dry_run: bool, yes: bool) -> None:
    """Make a stopped controller the only voter, after checking its peers and asking for confirmation."""
    source = node.source(metadata_from)

    def checked_report() -> list[str]:
        """Probe the other nodes and return the report's lines. Raise CliError if the recovery is not allowed."""
        peers = probe_peers(configs, source)
        if problem := refusal(node.key, source, peers):
            raise CliError(problem, code=Exit.CHECK_FAILED)
        return report(node.key, source, peers)

    click.echo("\n".join(checked_report()))
    if dry_run:
        return
    confirm(f"Make node {node.key.id} the only voter? This cannot be undone once the node has started.", yes=yes)
    if not yes:
        checked_report()  # check again: nodes may have returned while the prompt was waiting
    copy = node.recover(source, os.urandom(16))
    message(f"node {node.key.id} is now the only voter: start it. Its former metadata log is in {copy}")


def _rejoin(node: StoppedNode, *, dry_run: bool, yes: bool) -> None:
    """Let a stopped node drop its metadata and rejoin a recovered quorum, after asking for confirmation."""
    node.check_rejoin()
    click.echo(
        f"Node {node.key.id} replaces its metadata, which ends at offset {node.own.end.offset}, with the cluster's.\n"
        "Partitions that are not assigned to this node are renamed to *-stray. Its other partitions are truncated to\n"
        "match their leaders. Back them up first if they may hold records that the cluster has lost."
    )
    if not dry_run:
        confirm(f"Let node {node.key.id} rejoin?", yes=yes)
        copy = node.rejoin(os.urandom(16))
        message(f"node {node.key.id} can rejoin: start it. Its former metadata log is in {copy}")


@storage.command("random-uuid")
def print_random_id() -> None:
    """Print a random UUID for use as a cluster id."""
    click.echo(random_id())


def running_settings_of(
    *, data_dir: str | None, files: tuple[str, ...], overrides: tuple[tuple[str, str], ...]
) -> dict[str, str]:
    """Return the broker settings for a command that only reads the data directories.

    If neither a directory nor a config file is given, use the data of the broker that `moldau up` runs in this folder.
    """
    defaults = {} if data_dir or files else platform_data_settings(dict(overrides))
    return settings_of(data_dir=data_dir, files=files, overrides=(*defaults.items(), *overrides))


def settings_of(
    *, data_dir: str | None, files: tuple[str, ...], overrides: tuple[tuple[str, str], ...]
) -> dict[str, str]:
    """Return the broker settings that --data-dir, -c and -X select, merged as `serve` does."""
    settings = load_settings(data_dir=data_dir, listeners=(), files=files, overrides=overrides, dev=False, offline=True)
    for warning in settings.warnings:
        message(f"warning: {warning}")
    return settings.values
