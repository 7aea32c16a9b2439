"""`moldau tenant`: create, alter, describe, suspend and delete tenants, and share topics between them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import click

from moldau.cli.common.errors import CliError, Exit, usage_errors
from moldau.cli.common.option_kinds import pairs_option, repeated_option
from moldau.cli.common.options import connection_options, option_group, output_option
from moldau.cli.common.output import confirm, emit_object, emit_rows, message, table
from moldau.cli.common.tenant_errors import check_own_name
from moldau.cli.security.tenant_login import LoginFile, has_user, login_file
from moldau.client.admin import tenants
from moldau.client.admin.tenant_deletion import delete_tenant, tenant_contents
from moldau.client.admin.tenant_limits import LIMITS, UNLIMITED, Limit, admins_text, parse_bound
from moldau.client.admin.tenants import TenantDescription
from moldau.client.config import Connection
from moldau.client.diagnostics.tenant_limits import unapplied_limit
from moldau.client.errors import NotFound, suppress_codes
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.security.tenants.settings import ADMINS, EXTERNAL_LOGINS, ID, SCHEMAS_ID, TOPIC_MAX, TOPIC_MIN

DEFAULT_ADMIN = "admin"
_IN_LIST = ("partitions", "storage", "connections", "groups")


class _TenantGroup(click.Group):
    """A command group that adds a hint about tenants to NotFound errors."""

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except NotFound as error:
            hint = "`moldau tenant list` and `moldau tenant describe NAME` show what exists"
            raise CliError(str(error), hint=hint, code=Exit.NOT_FOUND) from None


@click.group(cls=_TenantGroup)
def tenant() -> None:
    """Manage tenants: a virtual cluster for each team."""


settings_options = option_group(
    *(click.option(f"--{limit.name}", metavar=limit.unit, help=limit.text) for limit in LIMITS),
    *(
        pairs_option(flag, help=f"The {word} value of a topic config; may be repeated.")
        for flag, word in (("--topic-min", "lowest"), ("--topic-max", "highest"))
    ),
    repeated_option(
        "--admin",
        "admins",
        metavar="NAME",
        help="An administrator, without the tenant's prefix, such as alice or Group:ops; may be repeated.",
    ),
    click.option(
        "--external-logins/--no-external-logins",
        default=None,
        help="Accept PLAIN users, OAuth tokens and certificates.  [default: yes, unless the name was used before]",
    ),
    click.option(
        "--save",
        type=click.Path(dir_okay=False),
        metavar="FILE",
        help="Create a SCRAM user as administrator, and write its login to a new properties file.",
    ),
    click.option("--user", metavar="NAME", help=f"The user created by --save.  [default: {DEFAULT_ADMIN}]"),
    click.option(
        "--address",
        metavar="SASL_SSL://HOST:PORT",
        help="The listener that --save writes.  [default: this command's, or the brokers' SASL listener]",
    ),
)


@tenant.command()
@click.argument("name")
@settings_options
@connection_options
@output_option
def create(connection: Connection, output: str, name: str, admins: tuple[str, ...], **flags: Any) -> None:
    """Create a tenant. Limits are totals over the cluster, and unlimited by default.

    If it fails halfway, run the same command again.

    \b
    Example:
      moldau tenant create red --partitions 200 --storage 50GiB --save red.properties
    """
    _check_admins(name, admins, flags)
    settings = {key: value for key, value in _settings(flags).items() if value is not None}
    login = _login(connection, flags)
    if names := [*admins, *([login.user] if login else [])]:
        settings[ADMINS] = admins_text(names)
    existing = None
    with suppress(NotFound):
        existing = tenants.describe_tenant(connection, name)
    if existing is not None and not _is_unfinished(connection, existing, settings, login):
        raise CliError(f"tenant {name} already exists", hint=f"moldau tenant alter {name} changes it")
    if login is not None:
        login.check(connection, None if existing is None else existing.tenant)
    if existing is None:
        tenants.create_tenant(connection, name, settings)
    message(f"tenant {name} created" if existing is None else f"tenant {name} exists; completing its creation")
    created = tenants.describe_tenant(connection, name)
    if not created.tenant.external_logins and EXTERNAL_LOGINS not in settings:
        message(
            f"warning: PLAIN, OAuth and certificate logins are rejected, because an earlier tenant {name} may have "
            f"left such credentials. Revoke them, then run `moldau tenant alter {name} --external-logins`"
        )
    if login is not None:
        _save(connection, login, created)
    elif not admins:
        message(f"{name} has no administrator yet: `moldau tenant alter {name} --save {name}.properties` creates one")
    emit_object(output, _row(created), list)


@tenant.command()
@click.argument("name")
@settings_options
@repeated_option("--remove-admin", "removed", metavar="NAME", help="An administrator to remove.")
@connection_options
@output_option
def alter(
    connection: Connection, output: str, name: str, admins: tuple[str, ...], removed: tuple[str, ...], **flags: Any
) -> None:
    """Change a tenant's limits and administrators. The value `unlimited` removes a limit or a bound.

    \b
    Example:
      moldau tenant alter red --storage 100GiB --partitions unlimited --topic-max retention.ms=604800000
    """
    _check_admins(name, admins, flags)
    changes = _settings(flags)
    login = _login(connection, flags)
    if not (changes or admins or removed or login):
        raise CliError("nothing to change", hint="moldau tenant alter --help lists the options", code=Exit.USAGE)
    before = tenants.describe_tenant(connection, name).tenant
    if login is not None:
        login.check(connection, before)
    if admins or removed or login:
        gone = set(admins_text(list(removed)).splitlines())
        if unknown := gone - before.admins:
            raise CliError(f"{min(unknown)} is not an administrator of {name}", code=Exit.NOT_FOUND)
        changes[ADMINS] = admins_text([*(before.admins - gone), *admins, *([login.user] if login else [])]) or None
    setting = {key: value for key, value in changes.items() if value is not None}
    tenants.alter_tenant(connection, name, setting, [key for key in changes if key not in setting])
    message(f"tenant {name} changed")
    after = tenants.describe_tenant(connection, name)
    for limit in LIMITS:
        if limit.setting in setting and (_used(after, limit) or 0) > int(setting[limit.setting]):
            message(f"the tenant is already over its limit on {limit.name}: {_used_of(after, limit)}")
    if login is not None:
        _save(connection, login, after)
    emit_object(output, _row(after), list)


@tenant.command("list")
@connection_options
@output_option
def list_all(connection: Connection, output: str) -> None:
    """List the tenants, with their usage and limits."""
    descriptions = tenants.list_tenants(connection)
    _warn_of_unapplied_limits(descriptions)
    if output != "table":
        emit_rows(output, ["tenant"], [_row(description) for description in descriptions])
        return
    shown = [limit for limit in LIMITS if limit.name in _IN_LIST]
    rows = [
        {
            "tenant": description.name,
            "state": description.state,
            **{limit.name: _used_of(description, limit) for limit in shown},
        }
        for description in descriptions
    ]
    emit_rows(output, ["tenant", "state", *_IN_LIST], rows)


@tenant.command()
@click.argument("name")
@connection_options
@output_option
def describe(connection: Connection, output: str, name: str) -> None:
    """Show a tenant's limits, usage, administrators and shares.

    A tenant's administrator can run this for their own tenant.
    """
    description = tenants.describe_tenant(connection, name)
    _warn_of_unapplied_limits([description])
    row = {**_row(description), "shared_with": _readers(connection, description)}
    emit_object(output, row, lambda: _description(description, row))


@tenant.command()
@click.argument("owner")
@click.argument("topic")
@click.option("--with", "reader", required=True, metavar="TENANT", help="The tenant that may read the topic.")
@click.option("--as", "alias", metavar="NAME", help="The topic's name for that tenant.  [default: the same]")
@connection_options
def share(connection: Connection, owner: str, topic: str, reader: str, alias: str | None) -> None:
    """Let another tenant read a topic. That tenant's own ACLs decide which users have access.

    \b
    Example:
      moldau tenant share red orders --with blue --as red-orders
    """
    tenants.share_topic(connection, owner, topic, reader, alias)
    message(f"{reader} can read {topic} of {owner} as {alias or topic}")


@tenant.command()
@click.argument("owner")
@click.argument("topic")
@click.option("--with", "reader", required=True, metavar="TENANT", help="The tenant that reads the topic.")
@connection_options
def unshare(connection: Connection, owner: str, topic: str, reader: str) -> None:
    """Stop sharing a topic with another tenant."""
    alias = tenants.unshare_topic(connection, owner, topic, reader)
    message(f"{reader} can no longer read {topic} of {owner} as {alias}")


@tenant.command()
@click.argument("name")
@connection_options
def suspend(connection: Connection, name: str) -> None:
    """Close a tenant's connections and reject its logins. Its data stays."""
    tenants.suspend_tenant(connection, name)
    message(f"tenant {name} suspended")


@tenant.command()
@click.argument("name")
@connection_options
def resume(connection: Connection, name: str) -> None:
    """Let a suspended tenant log in again."""
    was_deleting = tenants.describe_tenant(connection, name).tenant.deleting
    tenants.resume_tenant(connection, name)
    message(f"tenant {name} resumed" + ("; whatever the interrupted deletion removed is lost" if was_deleting else ""))


@tenant.command()
@click.argument("name")
@click.option("--keep-data", is_flag=True, help="Keep the tenant's topics and groups, under names like red.orders.")
@click.option("--dry-run", is_flag=True, help="List what would be deleted, and change nothing.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connection_options
@output_option
def delete(connection: Connection, output: str, name: str, keep_data: bool, dry_run: bool, yes: bool) -> None:
    """Delete a tenant with its topics, records, groups, users and everything else in it.

    Lists the tenant's contents first. After an interruption, the tenant stays suspended: run the same command again.
    """
    contents = tenant_contents(connection, name).by_kind(keep_data=keep_data)
    lines = [f"- {kind[:-1].replace('_', ' ')} {item}" for kind, names in contents.items() for item in names]
    emit_object(output, {"tenant": name, **contents}, lambda: [f"- tenant {name}", *lines])
    if dry_run:
        message("nothing was changed")
        return
    confirm(f"Delete tenant {name} and everything listed above?", yes=yes)
    try:
        delete_tenant(connection, name, keep_data=keep_data)
    except BaseException as error:
        is_denied = isinstance(error, KafkaError) and error.code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED
        if not is_denied or tenants.describe_tenant(connection, name).tenant.deleting:
            message(f"tenant {name} is not deleted completely: run this command again")
        raise
    message(f"tenant {name} deleted")
    message(f"if the tenant used a schema registry, remove its schemas there with the request DELETE /tenants/{name}")


# -- flags


def _settings(flags: Mapping[str, Any]) -> dict[str, str | None]:
    """Return the tenant settings that the options give. A limit of `unlimited` has the value None."""
    settings: dict[str, str | None] = {}
    for limit in LIMITS:
        if (text := flags[limit.name.replace("-", "_")]) is not None:
            settings[limit.setting] = _number(f"--{limit.name}", text, limit.parse)
    for flag, prefix in (("topic-min", TOPIC_MIN), ("topic-max", TOPIC_MAX)):
        for key, text in flags[flag.replace("-", "_")]:
            settings[prefix + key] = _number(f"--{flag} {key}", text, partial(parse_bound, key))
    if flags["external_logins"] is not None:
        settings[EXTERNAL_LOGINS] = str(flags["external_logins"]).lower()
    return settings


def _check_admins(name: str, admins: Sequence[str], flags: Mapping[str, Any]) -> None:
    """Raise CliError if an administrator's name includes the tenant's prefix."""
    for admin in (*admins, flags["user"] or DEFAULT_ADMIN):
        check_own_name(name, admin)


def _number(flag: str, text: str, parse: Callable[[str], int]) -> str | None:
    """Parse a limit's value and return it as the text of a number, or None for `unlimited`."""
    with usage_errors(flag, hint=f"`{UNLIMITED}` means no limit"):
        return None if text == UNLIMITED else str(parse(text))


def _login(connection: Connection, flags: Mapping[str, Any]) -> LoginFile | None:
    """Return the login file that --save requests, or None without that option."""
    if flags["save"] is not None:
        return login_file(connection, flags["save"], flags["user"] or DEFAULT_ADMIN, flags["address"])
    if flags["user"] or flags["address"]:
        raise CliError("--user and --address need --save FILE", code=Exit.USAGE)
    return None


def _save(connection: Connection, login: LoginFile, description: TenantDescription) -> None:
    """Save the login file of a tenant's administrator. On failure, tell the user to try again."""
    try:
        login.save(connection, description.tenant)
    except BaseException:
        message(f"the login of {description.name}'s administrator is not complete: run this command again")
        raise


def _is_unfinished(
    connection: Connection, existing: TenantDescription, settings: Mapping[str, str], login: LoginFile | None
) -> bool:
    """Return whether an existing tenant was left by an interrupted run of the same `tenant create --save`.

    Such a tenant has the requested settings, but its administrator's user does not exist yet.
    """
    of_controller = {key: value for key, value in existing.settings.items() if key in (ID, SCHEMAS_ID, EXTERNAL_LOGINS)}
    if login is None or existing.settings != {**of_controller, **settings}:
        return False
    return not has_user(connection, existing.tenant.stored_user(login.user))


# -- output


def _warn_of_unapplied_limits(descriptions: Sequence[TenantDescription]) -> None:
    for warning in filter(None, map(unapplied_limit, descriptions)):
        message(f"warning: {warning}")


def _row(description: TenantDescription) -> dict[str, Any]:
    record = description.tenant
    return {
        "tenant": description.name,
        "id": record.id,
        "state": description.state,
        "admins": sorted(record.admins),
        "external_logins": record.external_logins,
        "limits": {_key(limit): _limit(description, limit) for limit in LIMITS},
        "usage": {_key(limit): _used(description, limit) for limit in LIMITS},
        "topic_bounds": {
            key: {"min": low, "max": high} for key, (low, high) in sorted(record.limits.topic_bounds.items())
        },
        # The source topic is None for a tenant's own users, who may not learn who owns it.
        "shares": {alias: topic or None for alias, topic in record.shares.items()},
    }


def _key(limit: Limit) -> str:
    """Return a limit's key in the JSON output."""
    return limit.setting.removeprefix("max.").replace(".", "_")


def _limit(description: TenantDescription, limit: Limit) -> int | None:
    return int(description.settings[limit.setting]) if limit.setting in description.settings else None


def _used(description: TenantDescription, limit: Limit) -> int | None:
    """Return how much of a limited resource the tenant uses, or None if that is unknown."""
    text = description.usage.get(limit.setting.removeprefix("max."))
    return round(float(text)) if text else None


def _shown(limit: Limit, number: int | None, missing: str) -> str:
    return missing if number is None else limit.show(number)


def _used_of(description: TenantDescription, limit: Limit) -> str:
    """Format a tenant's usage of a resource with its limit, such as "3 of 200"."""
    used = _shown(limit, _used(description, limit), "?")
    most = _limit(description, limit)
    return used if most is None else f"{used} of {limit.show(most)}"


def _readers(connection: Connection, owner: TenantDescription) -> list[dict[str, str]] | None:
    """Return a tenant's shared topics and their readers. Return None if the user may not list tenants."""
    owning = owner.tenant
    with suppress_codes(KafkaError, ErrorCode.CLUSTER_AUTHORIZATION_FAILED):
        return [
            {"topic": topic, "with": reader.name, "as": alias}
            for reader in tenants.list_tenants(connection)
            for alias, stored in reader.tenant.shares.items()
            if (topic := owning.own_name(stored)) is not None
        ]
    return None


def _description(description: TenantDescription, row: Mapping[str, Any]) -> Iterator[str]:
    """Yield the text output of `tenant describe`."""
    yield from (f"{key:<7} {row[key]}" for key in ("tenant", "id", "state"))
    yield f"admins  {'; '.join(row['admins']) or '-'}"
    if not row["external_logins"]:
        yield "logins  only SCRAM users and delegation tokens"
    limits = [
        {
            "resource": limit.name,
            "used": _shown(limit, _used(description, limit), "-"),
            "limit": _shown(limit, _limit(description, limit), UNLIMITED),
        }
        for limit in LIMITS
    ]
    tables: Sequence[list[dict[str, Any]]] = (
        limits,
        [{"topic_config": key, **bounds} for key, bounds in row["topic_bounds"].items()],
        [{"reads": topic, "as": alias} for alias, topic in row["shares"].items()],
        [{"shares": entry["topic"], "with": entry["with"], "as": entry["as"]} for entry in row["shared_with"] or ()],
    )
    for rows in filter(None, tables):
        yield from ("", *table(list(rows[0]), rows))
