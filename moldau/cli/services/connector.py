"""`moldau connector`: manage the connectors of any Connect cluster through its REST API."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from moldau.cli.common.errors import CliError, Exit, usage_errors
from moldau.cli.common.option_kinds import file_option
from moldau.cli.common.options import output_option
from moldau.cli.common.output import confirm, emit_object, emit_rows, message, table
from moldau.cli.common.platform_defaults import platform_use
from moldau.cli.common.rest_options import (
    RestLogin,
    login_hint,
    rest_options,
    rest_target,
)
from moldau.cli.services.connector_snapshot import SnapshotFollower, request_when_started
from moldau.client.connect_rest import ConnectClient, ConnectorStatus, ConnectRejected, ConnectUnreachable
from moldau.core.base.documents import load_struct
from moldau.core.base.text import decode_text

DEFAULT_URL = "http://localhost:8083"
_TIMEOUT_S = 60.0  # long, because a worker may respond only after the connector's tasks have stopped
_INVALID = 400
_NOT_FOUND = 404
_DENIED = (401, 403)

yes_option = click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")


@click.group()
def connector() -> None:
    """Manage the connectors of a Moldau or Kafka Connect cluster.

    --connect or MOLDAU_CONNECT names any worker. Credentials come from the URL, --command-config, --profile or -X.
    """


@contextmanager
def _worker_client(login: RestLogin) -> Iterator[ConnectClient]:
    """Yield a client for a Connect worker, and convert its errors to CliError."""
    client = ConnectClient(*rest_target(login, "connect", DEFAULT_URL), login.timeout_s)
    client.on_warning = lambda text: message(f"warning: {text}")
    try:
        yield client
    except ConnectUnreachable as error:
        hint = platform_use().hint or "`moldau connect run` starts a worker; --connect URL selects another address"
        raise CliError(str(error), hint=hint, code=Exit.TIMEOUT) from None
    except ConnectRejected as error:
        raise _rejected(error) from None


_url_option = click.option(
    "--connect",
    "url",
    envvar="MOLDAU_CONNECT",
    metavar="URL",
    help=f"Any worker.  [default: this folder's platform, or {DEFAULT_URL}]",
)
connect_options = rest_options(_url_option, _worker_client, "A profile with credentials.", _TIMEOUT_S)


def _rejected(error: ConnectRejected) -> CliError:
    """Convert a worker's error response to a CliError with a hint and an exit code."""
    if error.status == _NOT_FOUND:
        return CliError(str(error), code=Exit.NOT_FOUND, hint="`moldau connector list` lists the connectors")
    if error.status in _DENIED:
        return CliError(str(error), code=Exit.DENIED, hint=login_hint())
    return CliError(str(error), code=Exit.USAGE if error.status == _INVALID else Exit.ERROR)


@connector.command("list")
@output_option
@connect_options
def list_connectors(client: ConnectClient, output: str) -> None:
    """List the connectors and their states."""
    rows = [
        {
            "name": info.name,
            "type": info.kind,
            "state": info.state,
            "tasks": len(info.tasks),
            "running": sum(task.state == "RUNNING" for task in info.tasks),
            "failed": sum(task.state == "FAILED" for task in info.tasks),
            "class": info.config.get("connector.class"),
        }
        for info in client.connectors()
    ]
    emit_rows(output, ("name", "type", "state", "tasks", "running", "failed", "class"), rows)


@connector.command()
@click.argument("files", nargs=-1, required=True, type=click.Path(exists=True, dir_okay=False, allow_dash=True))
@click.option("--replace", is_flag=True, help="Replace the settings of connectors that exist.")
@click.option("--stopped", is_flag=True, help="Do not start new connectors, so that their offsets can be set first.")
@connect_options
def create(client: ConnectClient, files: tuple[str, ...], replace: bool, stopped: bool) -> None:
    """Create the connectors defined in FILES: JSON, properties or TOML, as for `moldau connect run`.

    If one connector is invalid, none is created.

    \b
    Example:
      moldau connector create orders.json --connect https://connect.example:8083
    """
    from moldau.connect.runtime import config_files

    declared = config_files.read({name: _content(name) for name in files})
    if declared.worker or not declared.connectors:
        raise CliError("a file has no connector.class; pass only files that define connectors", code=Exit.USAGE)
    existing = set(client.names())
    if not replace and (taken := [config["name"] for config in declared.connectors if config["name"] in existing]):
        raise CliError(
            f"already exists: {', '.join(taken)}; nothing was changed", hint="--replace replaces the settings"
        )
    if len(declared.connectors) > 1:
        _validate(client, declared.connectors)
    for config in declared.connectors:
        name = config["name"]
        if name in existing:
            client.change(name, config)
            message(f"replaced the settings of connector {name}")
        else:
            client.create(name, config, stopped=stopped)
            message(f"created connector {name}")


def _validate(client: ConnectClient, configs: list[dict[str, str]]) -> None:
    """Raise CliError if the worker finds any connector invalid. This check prevents a half-created pipeline."""
    checks = ((config, check) for config in configs for check in client.validate(config))
    wrong = [f"connector {config['name']}: {check.name}: {why}" for config, check in checks for why in check.errors]
    if wrong:
        raise CliError("\n       ".join(wrong), code=Exit.USAGE)


def _content(name: str) -> bytes:
    return sys.stdin.buffer.read() if name == "-" else Path(name).read_bytes()


@connector.command()
@click.argument("name")
@output_option
@connect_options
def status(client: ConnectClient, name: str, output: str) -> int:
    """Show a connector's tasks, their workers and their errors. Exits with 6 if any has failed."""
    info = client.connector(name)
    tasks = [{"task": task.id, "state": task.state, "worker": task.worker, "trace": task.trace} for task in info.tasks]
    shown = {"name": name, "type": info.kind, "state": info.state, "worker": info.worker, "trace": info.trace}
    emit_object(output, {**shown, "tasks": tasks}, lambda: _status_lines(info, tasks))
    return Exit.CHECK_FAILED if info.failed else Exit.OK


def _status_lines(info: ConnectorStatus, tasks: list[dict[str, Any]]) -> Iterator[str]:
    yield f"{info.kind} connector {info.name} is {info.state}"
    if tasks:
        yield from ("", *table(("task", "state", "worker"), tasks))
    for who, trace in [("the connector", info.trace), *((f"task {task.id}", task.trace) for task in info.tasks)]:
        if trace:
            yield from ("", f"{who}:", *(f"  {line}" for line in trace.rstrip().splitlines()))


@connector.command()
@click.argument("name")
@click.option("--task", type=click.IntRange(min=0), metavar="ID", help="Restart only this task.")
@click.option("--only-failed", is_flag=True, help="Restart only what has failed.")
@connect_options
def restart(client: ConnectClient, name: str, task: int | None, only_failed: bool) -> None:
    """Restart a connector and its tasks."""
    if task is None:
        client.restart(name, only_failed=only_failed)
    elif only_failed:
        raise click.UsageError("--task and --only-failed cannot be combined")
    else:
        client.restart_task(name, task)
    message(f"restarting connector {name}" if task is None else f"restarting task {task} of connector {name}")


@connector.command()
@click.argument("name")
@connect_options
def pause(client: ConnectClient, name: str) -> None:
    """Pause a connector. Its tasks keep their connections."""
    client.pause(name)
    message(f"pausing connector {name}")


@connector.command()
@click.argument("name")
@connect_options
def resume(client: ConnectClient, name: str) -> None:
    """Resume a paused or stopped connector."""
    client.resume(name)
    message(f"resuming connector {name}")


@connector.command()
@click.argument("name")
@connect_options
def stop(client: ConnectClient, name: str) -> None:
    """Stop a connector's tasks, so that its offsets can be changed."""
    client.stop(name)
    message(f"stopping connector {name}")


@connector.command()
@click.argument("name")
@file_option(
    "--set",
    "file",
    allow_dash=True,
    help="Set the offsets in FILE, which has the form of --output json. An offset of null is deleted.",
)
@click.option("--reset", is_flag=True, help="Delete all offsets, so that the connector starts from the beginning.")
@yes_option
@output_option
@connect_options
def offsets(client: ConnectClient, name: str, file: str | None, reset: bool, yes: bool, output: str) -> None:
    """Show a connector's offsets, or change a stopped connector's offsets.

    \b
    Example:
      moldau connector offsets orders --output json > offsets.json
      moldau connector stop orders
      moldau connector offsets orders --set offsets.json --yes
    """
    if file is not None and reset:
        raise click.UsageError("--set and --reset cannot be combined")
    if file is None and not reset:
        emit_rows(output, ("partition", "offset"), client.offsets(name))
        return
    changes = None if file is None else _offsets_in(file)
    if client.connector(name).state != "STOPPED":
        raise CliError(f"connector {name} is not stopped", hint=f"run `moldau connector stop {name}` first")
    if changes is None:
        confirm(f"Reset the offsets of {name}, so that it processes everything again?", yes=yes)
        client.delete_offsets(name)
    else:
        confirm(f"Set {len(changes)} offsets of {name}? Records may be skipped or repeated.", yes=yes)
        client.alter_offsets(name, changes)
    message(f"{'reset' if reset else 'set'} the offsets; `moldau connector resume {name}` starts the connector")


@connector.command()
@click.argument("name")
@click.option("--accept-loss", is_flag=True, help="Continue although records may be missing, or stale rows may stay.")
@click.option("--rebuild", is_flag=True, help="Delete all rows of a SQL sink's tables, and write its topics again.")
@yes_option
@connect_options
def repair(client: ConnectClient, name: str, accept_loss: bool, rebuild: bool, yes: bool) -> None:
    """Make a connector continue after a restore or a forced promotion. It needs a Moldau worker.

    A sink continues where the loss began, and its target keeps what it got from the lost records. A capture connector
    takes a new snapshot. Other sources read all their input again.
    """
    if accept_loss and rebuild:
        raise click.UsageError("--accept-loss and --rebuild cannot be combined")
    is_sink = client.connector(name).kind == "sink"
    mode = "reread"
    effect = "Its target keeps the lost records" if is_sink else "It reads all its input again"
    if rebuild:
        mode = "rebuild"
        effect = "All rows of its tables are deleted, including rows that others wrote"
    elif accept_loss:
        mode = "accept-loss"
        effect = "Records may be missing, and stale rows may stay"
    confirm(f"Repair {name}? {effect}.", yes=yes)
    message(client.repair(name, mode))


@connector.command()
@click.argument("name")
@click.argument("table_name", metavar="TABLE")
@click.option("--blocking", is_flag=True, help="Read the table in one transaction, while all changes wait.")
@click.option("--no-wait", is_flag=True, help="Return as soon as the connector has stored the request.")
@connect_options
def snapshot(client: ConnectClient, name: str, table_name: str, blocking: bool, no_wait: bool) -> None:
    """Make a capture connector read a table again, and show the progress. It needs a Moldau worker.

    TABLE is a table's name, with or without its schema, or its topic. Sinks and views get all its rows again, and
    delete the rows that it no longer has. The snapshot continues if you interrupt this command or restart the worker.

    \b
    Example:
      moldau connector snapshot shop public.orders
    """
    request_id = request_when_started(client, name, table_name, blocking=blocking)
    request = SnapshotFollower(client, name, request_id).follow(to_end=not no_wait)
    if request.message:
        message(f"warning: {request.message}")
    if request.has_ended:
        message(f"{name} has read {request.full_name} again: {request.rows:,} {'row' if request.rows == 1 else 'rows'}")
    else:
        message(f"{name} has stored the request to read {request.full_name} again")


def _offsets_in(file: str) -> list[dict[str, Any]]:
    """Read connector offsets from a JSON file, which has either a list or a response of the REST API.

    Raise CliError if the file has anything else.
    """
    with usage_errors(f"{file} is not valid JSON"):
        entries = load_struct(decode_text(_content(file), file), object)
    entries = entries.get("offsets") if isinstance(entries, dict) else entries
    fields = {"partition", "offset"}
    if not (
        entries
        and isinstance(entries, list)
        and all(isinstance(entry, dict) and entry.keys() == fields for entry in entries)
    ):
        raise CliError(f"{file} is not a list of objects with partition and offset", code=Exit.USAGE)
    return entries


@connector.command()
@click.argument("name")
@yes_option
@connect_options
def delete(client: ConnectClient, name: str, yes: bool) -> None:
    """Delete a connector. Its offsets and topics remain."""
    client.connector(name)  # fail before the question if the connector does not exist
    confirm(f"Delete connector {name} and its settings?", yes=yes)
    client.delete(name)
    message(f"deleted connector {name}; its offsets are kept, and a new connector with this name resumes from them")
