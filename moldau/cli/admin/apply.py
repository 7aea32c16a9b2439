"""`moldau apply`, `diff` and `export`: declarative cluster configuration, on top of `moldau.client.declarative`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from moldau.cli.admin.remote_records import delete_with_note
from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.option_kinds import choice_option
from moldau.cli.common.options import client_overrides, connection_options_without_x, option_group
from moldau.cli.common.output import confirm, message
from moldau.cli.common.platform_defaults import platform_url
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.tenants import visible_tenants
from moldau.client.config import Connection
from moldau.client.connect_rest import ConnectClient
from moldau.client.declarative.applier import Applier
from moldau.client.declarative.current_state import current_state, fill_in_secrets, group_settings
from moldau.client.declarative.export import FORMATS, render
from moldau.client.declarative.items import (
    ACL,
    CONNECTOR,
    GROUP_SETTING,
    MIRROR,
    QUOTA,
    SETTING,
    TENANT,
    TENANT_KINDS,
    TOPIC,
    USER,
    DeclaredState,
    ItemKey,
    ItemValue,
    TenantState,
)
from moldau.client.declarative.ledger import Ledger
from moldau.client.declarative.loader import read
from moldau.client.declarative.password_check import password_warnings
from moldau.client.declarative.planner import ApplyPlan, PlannedChange, plan
from moldau.client.declarative.tenant_owners import TenantOwners
from moldau.client.errors import DENIED_RESOURCES, UnsupportedApi
from moldau.core.base.errors import KafkaError

SECTIONS = {
    "tenants": TENANT_KINDS,
    "topics": (TOPIC, SETTING),
    "groups": (GROUP_SETTING,),
    "users": (USER,),
    "acls": (ACL,),
    "quotas": (QUOTA,),
    "mirrors": (MIRROR,),
    "connectors": (CONNECTOR,),
}


connect_option = click.option("--connect", metavar="URL", help="The REST API of the Connect worker.")


files_options = option_group(
    click.option(
        "-f",
        "--file",
        "paths",
        multiple=True,
        required=True,
        type=click.Path(exists=True, allow_dash=True),
        help="A file, a directory, or - for standard input; may be repeated.",
    ),
    click.option(
        "--strimzi-cluster",
        metavar="NAME",
        default="",
        help="Only use Strimzi resources that have this cluster label.",
    ),
    click.option(
        "--replicas-max",
        type=click.IntRange(min=1),
        metavar="N",
        help="Cap replication factors and min.insync.replicas at N.",
    ),
    click.option("--prune", is_flag=True, help="Delete items of this --set that the files no longer declare."),
    click.option(
        "--set",
        "own",
        metavar="NAME",
        default="default",
        help="A name for this set of files; see --prune.",
        show_default=True,
    ),
    click.option("--new-passwords", is_flag=True, help="Also set the passwords of existing users and mirrors."),
    connect_option,
    client_overrides,
)


@click.command()
@files_options
@click.option("--dry-run", is_flag=True, help="Show what would change, and change nothing.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connection_options_without_x
def apply(connection: Connection, *, dry_run: bool, yes: bool, **options: Any) -> int:
    """Create and update tenants, topics, users, ACLs, quotas, mirrors and connectors from files.

    Shows the changes and asks for confirmation. Files are YAML, JSON or TOML, and may contain Strimzi's KafkaTopic,
    KafkaUser and KafkaConnector resources. Changing a replication factor needs `moldau reassign`. `apply` skips such a
    change and any dependent min.insync.replicas, makes the other changes, and exits with 6.

    Files can also declare the configs of groups, such as the dead-letter topic of a share group.

    \b
    Examples:
      moldau apply -f cluster.toml --dry-run
      moldau apply -f kafka/ --prune --yes
      kustomize build | moldau apply -f - --yes
    """
    planned, applier = _compare(connection, **options)
    changes = planned.changes
    code = Exit.CHECK_FAILED if planned.skipped else Exit.OK
    if not changes:
        message("nothing else to change" if planned.skipped else "nothing to change")
        return code
    applier.check(changes)
    if dry_run:
        message(f"{_change_summary(changes)}; nothing was changed")
        return code
    confirm(f"{_change_summary(changes)}. Continue?", yes=yes)
    done: list[PlannedChange] = []
    try:
        applier.apply(changes, done.append)
    finally:
        message(f"{len(done)} of {len(changes)} changes made")
    return code


@click.command()
@files_options
@connection_options_without_x
def diff(connection: Connection, **options: Any) -> int:
    """Show what `apply` would change. Exits with 6 if there are changes.

    \b
    Example:
      moldau diff -f cluster.toml
    """
    planned, _ = _compare(connection, **options)
    return Exit.CHECK_FAILED if planned.changes or planned.skipped else Exit.OK


@click.command()
@click.argument("sections", nargs=-1, type=click.Choice(list(SECTIONS)), metavar="[SECTION]...")
@choice_option("--format", "form", choices=FORMATS, default="toml", help="The output format.")
@client_overrides
@connect_option
@connection_options_without_x
def export(connection: Connection, sections: tuple[str, ...], form: str, connect: str | None) -> None:
    """Print a cluster's configuration as input for `apply`, without passwords.

    SECTION is tenants, topics, groups, users, acls, quotas, mirrors or connectors. The default is all of them, but
    connectors only with --connect.

    \b
    Example:
      moldau export topics acls > cluster.toml
    """
    if "connectors" in sections:
        connect = connect or platform_url("connect")
    elif not sections and not connect and platform_url("connect"):
        message("connectors are not exported; `moldau export connectors` prints them")
    if "connectors" in sections and connect is None:
        raise CliError("exporting connectors needs --connect URL, the REST API of their worker", code=Exit.USAGE)
    kinds = [kind for section in sections or SECTIONS for kind in SECTIONS[section]]
    cluster = Admin(connection)
    visible = visible_tenants(connection, required="tenants" in sections)
    # Leave out the items that a tenant's administrator is not allowed to apply. These are the tenant itself and the
    # topics that other tenants share with it.
    own_tenant = visible[0] if len(visible) == 1 and visible[0].id == cluster.id() else None
    if not visible or (own_tenant is not None and "tenants" not in sections):
        kinds = [kind for kind in kinds if kind not in TENANT_KINDS]
    items, _ = current_state(connection, cluster, kinds, _connect_client(connect, connection))
    if GROUP_SETTING in kinds:
        items |= group_settings(connection) if sections else _readable_group_settings(connection)
    shared = own_tenant.shares if own_tenant else {}
    items = {key: value for key, value in items.items() if key.kind not in (TOPIC, SETTING) or key.name not in shared}
    items = {key: value for key, value in items.items() if key.kind != MIRROR or MIRROR in kinds}
    click.echo(render(items, form), nl=False)
    message("passwords are not exported")


def _readable_group_settings(connection: Connection) -> dict[ItemKey, ItemValue]:
    """Return the configs of all groups. If the API or a right is missing, print a notice and return {}.

    An old cluster or a missing right must not prevent the export of everything else.
    """
    try:
        return group_settings(connection)
    except UnsupportedApi as error:
        message(f"group configs are not exported: {error}")
    except KafkaError as error:
        if error.code not in DENIED_RESOURCES:
            raise
        message("group configs are not exported: that needs describe-configs on the cluster and on the groups")
    return {}


def _compare(
    connection: Connection,
    *,
    paths: tuple[str, ...],
    strimzi_cluster: str,
    replicas_max: int | None,
    prune: bool,
    own: str,
    new_passwords: bool,
    connect: str | None,
) -> tuple[ApplyPlan, Applier]:
    """Compare the files with the cluster and print the changes. Return the plan and its applier."""
    wanted = _read_files(paths, strimzi_cluster, replicas_max, prune=prune)
    cluster = Admin(connection)
    ledger = Ledger(connection, cluster, own)
    if prune:
        ledger.load()
    kinds = {key.kind for key in wanted.items}
    if CONNECTOR in kinds:
        connect = _required_connect_url(connect)
    client = _connect_client(connect, connection)
    if prune:
        kinds |= {key.kind for key in ledger.made} - ({CONNECTOR} if client is None else set())
    named = {key.name for key in (*wanted.items, *ledger.made) if key.kind in (TOPIC, SETTING)}
    current, topics = current_state(connection, cluster, kinds, client, named)
    current |= group_settings(connection, [*wanted.items, *ledger.made])
    for warning in fill_in_secrets(current, wanted.items, client) if client else ():
        message(warning)
    ids = {name: topic.id for name, topic in topics.items()}
    owners = TenantOwners(connection)
    ours = [key for key in ledger.made if prune and _is_ours(key, ledger.made, ids, current, owners)]
    apply_plan = plan(wanted.items, current, ours, new_passwords=new_passwords)
    if apply_plan.problems:
        raise CliError("nothing was changed:\n  " + "\n  ".join(apply_plan.problems))
    _print_plan(apply_plan)
    applier = Applier(connection, cluster, ledger, client, delete_with_note)
    warnings = applier.warnings(apply_plan.changes)
    if not new_passwords:
        warnings += password_warnings(connection, wanted.items, current, "apply with --new-passwords")
    for warning in warnings:
        message(warning)
    return apply_plan, applier


def _read_files(
    paths: tuple[str, ...], strimzi_cluster: str, replicas_max: int | None, *, prune: bool
) -> DeclaredState:
    """Read the declared items and print the notes about them. With `prune`, raise CliError if a file is empty."""
    wanted = read(paths, strimzi_cluster)
    if replicas_max is not None:
        wanted.limit_replicas(replicas_max)
    for note in wanted.notes:
        message(note)
    if prune and wanted.empty:
        raise CliError(
            f"{wanted.empty[0]} is empty: --prune would delete everything it declared",
            hint="to confirm, delete the file, or replace its content with {} (YAML, JSON) or topics = {} (TOML)",
        )
    return wanted


def _required_connect_url(given: str | None) -> str:
    """Return the URL of the worker for the declared connectors. Raise CliError if there is none."""
    url = given or platform_url("connect")
    if url is None:
        raise CliError(
            "the files declare connectors: pass --connect URL, the REST API of their worker", code=Exit.USAGE
        )
    return url


def _print_plan(apply_plan: ApplyPlan) -> None:
    """Print a plan's skipped differences, its notes and its changes."""
    for difference in apply_plan.skipped:
        message(f"skipped: {difference}")
    for note in apply_plan.notes:
        message(f"note: {note}")
    for change in apply_plan.changes:
        click.echo(f"{change.sign} {change.text}")


def _connect_client(url: str | None, connection: Connection) -> ConnectClient | None:
    if not url:
        return None
    client = ConnectClient(url, connection.settings)
    client.on_warning = lambda text: message(f"warning: {text}")
    return client


def _is_ours(
    key: ItemKey,
    created: dict[ItemKey, str],
    ids: dict[str, str],
    current: Mapping[ItemKey, ItemValue],
    owners: TenantOwners,
) -> bool:
    """Return whether this set of files created the item, so that --prune may delete it.

    If a topic or tenant was deleted and created again, it has a new id, and its items must not be pruned.
    """
    if key.kind in TENANT_KINDS:
        tenant = current.get(ItemKey(TENANT, key.name))
        return isinstance(tenant, TenantState) and tenant.id == created[key]
    if key.kind not in (TOPIC, SETTING):
        return owners.still_exist(created[key])
    # Earlier releases stored no topic id with a topic's settings, so fall back to the topic's own entry.
    id = created[key] or created.get(ItemKey(TOPIC, key.name), "")
    return ids.get(key.name) == id or (not id and key.kind == SETTING)


def _change_summary(changes: list[PlannedChange]) -> str:
    words = {"+": "to create", "~": "to change", "-": "to delete"}
    counts = {sign: sum(change.sign == sign for change in changes) for sign in words}
    return ", ".join(f"{count} {words[sign]}" for sign, count in counts.items() if count)
