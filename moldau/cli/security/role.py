"""`moldau role`: grant and revoke named sets of ACLs. They are defined in `moldau.security.roles`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from moldau.cli.common.errors import CliError, Exit, usage_errors
from moldau.cli.common.option_kinds import repeated_option
from moldau.cli.common.options import connection_options, option_group, output_option
from moldau.cli.common.output import emit_rows, message
from moldau.cli.common.tenant_errors import check_own_name
from moldau.client.admin.roles import grant_role, list_roles, revoke_role
from moldau.client.config import Connection
from moldau.security.acl_text import format_acl
from moldau.security.roles import READER, ROLES, granted, role_acls

GRANT_HINT = "moldau role grant --help"
# For each option of a role: its flag, its key in a grant, and its help.
_OPTIONS = (
    ("--topic", "topics", "reader, writer, event-store: a topic. PREFIX* matches several."),
    ("--group", "groups", "reader: a consumer group, or PREFIX*."),
    ("--transactional-id", "transactional_ids", "writer: a transactional id, or PREFIX*."),
    ("--name", "program", "stream-program, connector: its name.  [default: the user's name]"),
    ("--read", "reads", "stream-program, connector: a topic that it reads, or PREFIX*."),
    ("--write", "writes", "stream-program, connector: a topic that it writes, or PREFIX*."),
    ("--cuts", "cuts", "stream-program, connector: a capture's topic.prefix, for whole database transactions."),
    ("--dead-letters", "dead_letters", "connector: the dead letter topic of a sink."),
    ("--worker-group", "worker_group", "connector: the group.id of a source's worker.  [default: connect]"),
)


@click.group()
def role() -> None:
    """Grant, list and revoke roles: named sets of ACLs."""


# The options that select the resources of a role. `grant_from` reads their values.
role_options = option_group(*(repeated_option(flag, key, metavar="NAME", help=text) for flag, key, text in _OPTIONS))


def grant_from(kind: str | None, options: dict[str, Any]) -> dict[str, Any]:
    """Remove the role's options, such as --topic, from `options`. Return them as a description of the role."""
    by_key = {"name" if key == "program" else key: options.pop(key) for _, key, _ in _OPTIONS}
    return {"role": kind, **{key: values for key, values in by_key.items() if values}}


def give(connection: Connection, principal: str, wanted: Mapping[str, Any]) -> None:
    """Grant a role to a principal, and print a confirmation."""
    check_own_name(connection.tenant, principal)
    with usage_errors(hint=GRANT_HINT):
        grant_role(connection, principal, wanted, lambda text: message(f"warning: {text}"))
    message(f"granted {wanted['role']} to {principal}")
    if wanted["role"] == READER and "groups" not in wanted:
        message("to let this principal join a consumer group, grant the role with --group")


def _principal(who: str) -> str:
    return who if ":" in who else f"User:{who}"


@role.command()
@click.argument("kind", metavar="ROLE", type=click.Choice(ROLES))
@click.argument("who", metavar="USER|PRINCIPAL")
@role_options
@click.option("--dry-run", is_flag=True, help="Print the ACLs as the principal sees them, and change nothing.")
@connection_options
def grant(connection: Connection, kind: str, who: str, dry_run: bool, **options: Any) -> None:
    """Grant a role: reader, writer, stream-program, connector or event-store.

    Options may be repeated. Granting again adds to the role.

    \b
    Examples:
      moldau role grant reader Group:analysts --topic orders --group 'reports-*'
      moldau role grant stream-program totals --read orders --write totals
      moldau role grant connector alice --name archive --read orders
      moldau role grant event-store shop --topic shop-events
    """
    wanted = grant_from(kind, options)
    if not dry_run:
        give(connection, _principal(who), wanted)
        return
    with usage_errors(hint=GRANT_HINT):
        for acl in role_acls(_principal(who), wanted):
            click.echo(format_acl(acl))


@role.command()
@click.argument("kind", metavar="ROLE", type=click.Choice(ROLES))
@click.argument("who", metavar="USER|PRINCIPAL")
@role_options
@connection_options
def revoke(connection: Connection, kind: str, who: str, **options: Any) -> None:
    """Revoke a role, or only the part that the options select.

    ACLs that another role of the principal needs are kept. Prints the deleted ACLs.
    """
    principal = _principal(who)
    with usage_errors(hint=GRANT_HINT):
        deleted = revoke_role(connection, principal, grant_from(kind, options))
    if not deleted:
        raise CliError(f"{principal} has no such {kind} role", hint=f"moldau role list {who}", code=Exit.NOT_FOUND)
    for acl in deleted:
        if not granted([acl]):
            message(f"- {format_acl(acl)}")
    message(f"revoked {kind} from {principal}")


@role.command("list")
@click.argument("who", metavar="[USER|PRINCIPAL]", required=False)
@connection_options
@output_option
def list_granted(connection: Connection, output: str, who: str | None) -> None:
    """List roles. A role is incomplete if some of its ACLs were deleted; grant it again to restore them."""
    rows = [
        {
            "principal": entry.principal,
            "role": entry.role,
            "name": entry.name,
            "on": " ".join(f"{key}={','.join(names)}" for key, names in entry.values.items()),
            "state": "incomplete" if entry.missing else "complete",
            **entry.values,
        }
        for entry in list_roles(connection, who and _principal(who))
    ]
    emit_rows(output, ("principal", "role", "name", "on", "state"), rows)
