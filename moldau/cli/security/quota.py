"""`moldau quota`: manage client quotas."""

from __future__ import annotations

import math

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.options import F, connection_options, output_option
from moldau.cli.common.output import emit_rows, message
from moldau.client.admin.quotas import Entity, alter_quotas, quotas
from moldau.client.config import Connection

DEFAULT = "<default>"
_ENTITY_OPTIONS = (("user", "user"), ("client_id", "client-id"), ("ip", "ip"))


@click.group()
def quota() -> None:
    """List, set and delete client quotas.

    A quota applies to a user, a client id, both, or an address. The name `<default>` stands for every user, client id
    or address that has no quota of its own.
    """


def entity_options(command: F) -> F:
    """Add the options --user, --client-id and --ip to a command."""
    for name, kind in reversed(_ENTITY_OPTIONS):
        text = f"The {kind} that the quota applies to; {DEFAULT} means each {kind} without its own quota."
        command = click.option(f"--{kind}", name, metavar="NAME", help=text)(command)
    return command


@quota.command("list")
@connection_options
@output_option
def list_quotas(connection: Connection, output: str) -> None:
    """List all quotas."""
    rows = [
        {
            **{kind: _entity_name(entry.entity, kind) for _, kind in _ENTITY_OPTIONS},
            "quota": entry.key,
            "value": entry.value,
        }
        for entry in quotas(connection)
    ]
    rows.sort(key=lambda row: [str(value) for value in row.values()])
    emit_rows(output, ("user", "client-id", "ip", "quota", "value"), rows)


@quota.command("set")
@click.argument("pairs", metavar="KEY=VALUE...", nargs=-1, required=True)
@entity_options
@connection_options
def set_quotas(connection: Connection, pairs: tuple[str, ...], **names: str | None) -> None:
    """Set quotas.

    KEY is producer_byte_rate or consumer_byte_rate (bytes per second), request_percentage or controller_mutation_rate.
    With --ip it is connection_creation_rate.

    \b
    Example:
      moldau quota set --user alice producer_byte_rate=1048576
    """
    changes: dict[str, float | None] = {}
    for pair in pairs:
        key, _, text = pair.partition("=")
        try:
            changes[key] = float(text)
            if not math.isfinite(float(text)):
                raise ValueError(text)
        except ValueError:
            raise CliError(f"{pair} is not KEY=NUMBER", code=Exit.USAGE) from None
    alter_quotas(connection, _entity(names), changes)
    message(f"{len(changes)} set")


@quota.command()
@click.argument("keys", metavar="KEY...", nargs=-1, required=True)
@entity_options
@connection_options
def delete(connection: Connection, keys: tuple[str, ...], **names: str | None) -> None:
    """Delete quotas.

    \b
    Example:
      moldau quota delete --client-id hasty producer_byte_rate
    """
    alter_quotas(connection, _entity(names), dict.fromkeys(keys))
    message(f"{len(keys)} deleted")


def _entity(names: dict[str, str | None]) -> Entity:
    """Return the quota entity that --user, --client-id and --ip select. None stands for <default>."""
    given = {kind: names[name] for name, kind in _ENTITY_OPTIONS if names[name] is not None}
    entity = {kind: None if name == DEFAULT else name for kind, name in given.items()}
    if not entity:
        raise CliError("select the quota entity with --user, --client-id or --ip", code=Exit.USAGE)
    return entity


def _entity_name(entity: Entity, kind: str) -> str | None:
    if kind not in entity:
        return None
    return DEFAULT if entity[kind] is None else entity[kind]
