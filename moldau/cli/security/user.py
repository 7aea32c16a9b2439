"""`moldau user`: manage SCRAM users and delegation tokens.

No option takes a password or a token's secret, because other users of a machine can see command lines.
"""

from __future__ import annotations

import base64
import secrets
import sys
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, BinaryIO

import click

from moldau.cli.common.errors import CliError, Exit, usage_errors
from moldau.cli.common.option_kinds import file_option, repeated_option
from moldau.cli.common.options import F, connection_options, option_group, output_option
from moldau.cli.common.output import confirm, emit_object, emit_rows, message
from moldau.cli.common.tenant_errors import check_own_name
from moldau.cli.security.role import GRANT_HINT, give, grant_from, role_options
from moldau.cli.security.tenant_login import has_user
from moldau.client.admin import users
from moldau.client.admin.users import MAX_LIFETIME, DelegationTokenInfo, ScramUser
from moldau.client.config import Connection
from moldau.client.groups.offset_reset import duration_s
from moldau.core.base.text import LineSplitter, decode_text
from moldau.security.roles import ROLES, role_acls
from moldau.security.sasl.scram import ScramMechanism

MECHANISMS = {mechanism.sasl_name: mechanism for mechanism in ScramMechanism}
GENERATED_BYTES = 24
MS_PER_S = 1000
STDIN = "-"


@click.group()
def user() -> None:
    """Manage SCRAM users and delegation tokens.

    Passwords come from a prompt, a file or standard input, never from an argument. They are salted and hashed before
    they are sent.
    """


password_options = option_group(
    file_option(
        "--password-file",
        allow_dash=True,
        help="Read the password from the first line of FILE; - for standard input.  [default: prompt]",
    ),
    click.option("--generate", is_flag=True, help="Generate a password and print it once."),
)


def mechanism_option(text: str) -> Callable[[F], F]:
    return click.option(
        "--mechanism", "mechanisms", type=click.Choice(list(MECHANISMS), case_sensitive=False), multiple=True, help=text
    )


@user.command("list")
@click.argument("names", metavar="[NAME]...", nargs=-1)
@connection_options
@output_option
def list_users(connection: Connection, output: str, names: tuple[str, ...]) -> None:
    """List SCRAM users.

    PLAIN and OAUTHBEARER users are not listed: they are defined in the broker's settings or by an identity provider.
    """
    accounts = users.users(connection, names)
    rows = [
        {"user": account.name, "mechanisms": list(account.mechanisms), "iterations": account.mechanisms}
        for account in accounts
    ]
    emit_rows(output, ("user", "mechanisms"), rows)


@user.command()
@click.argument("name")
@mechanism_option("The SASL mechanism; may be repeated.  [default: SCRAM-SHA-512]")
@password_options
@click.option("--role", type=click.Choice(ROLES), help="Grant this role, with the options below.")
@role_options
@connection_options
def create(connection: Connection, name: str, mechanisms: tuple[str, ...], role: str | None, **source: Any) -> None:
    """Create a user.

    \b
    Examples:
      moldau user create alice --generate
      moldau user create totals --generate --role stream-program --read orders --write totals
    """
    check_own_name(connection.tenant, name)
    grant = grant_from(role, source)
    if role is not None:
        with usage_errors(hint=GRANT_HINT):
            role_acls(f"User:{name}", grant)  # validate the role before the user is created
    elif len(grant) > 1:
        raise CliError("the options of a role need --role", code=Exit.USAGE)
    if has_user(connection, name):
        raise CliError(f"{name} already exists", hint=f"moldau user password {name}")
    wanted = [MECHANISMS[mechanism] for mechanism in mechanisms] or [ScramMechanism.SCRAM_SHA_512]
    users.set_password(connection, name, password_from(name, **source), wanted)
    message(f"{name} created" + (f"; it logs in as {connection.tenant}/{name}" if connection.tenant else ""))
    if role is not None:
        give(connection, f"User:{name}", grant)


@user.command()
@click.argument("name")
@password_options
@connection_options
def password(connection: Connection, name: str, **source: Any) -> None:
    """Change a user's password.

    With moldau.sasl.sessions.end.with.credential=true, the brokers close the connections that used the old one.

    \b
    Example:
      echo new-secret | moldau user password alice --password-file -
    """
    account = users.users(connection, [name])[0]
    for warning in users.set_password(connection, name, password_from(name, **source), _mechanisms(account)):
        message(f"warning: {warning}")
    message(f"changed the password of {name}")


@user.command()
@click.argument("name")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connection_options
def delete(connection: Connection, name: str, yes: bool) -> None:
    """Delete a user and its delegation tokens, and close its connections. Its ACLs and quotas remain.

    \b
    Example:
      moldau user delete alice
    """
    account = users.users(connection, [name])[0]
    confirm(f"Delete {name}?", yes=yes)
    for warning in users.delete_user(connection, name, _mechanisms(account)):
        message(f"warning: {warning}")
    message(f"{name} deleted")


# -- tokens


@user.group()
def token() -> None:
    """Manage delegation tokens: temporary credentials of a user.

    These commands need an authenticated connection.
    """


def lifetime_option(name: str, text: str) -> Callable[[F], F]:
    return click.option(name, "lifetime", metavar="DURATION", help=f"{text}, such as PT12H or P2D.")


@token.command("list")
@repeated_option("--user", "names", metavar="NAME", help="Only tokens that involve this user; may be repeated.")
@click.option("--secrets", "with_secrets", is_flag=True, help="Show the secrets too.")
@connection_options
@output_option
def list_tokens(connection: Connection, output: str, names: tuple[str, ...], with_secrets: bool) -> None:
    """List the tokens that you are allowed to see."""
    columns = ["token", "owner", "requester", "renewers", "expires", "longest"]
    rows = [_row(info, with_secrets) for info in users.tokens(connection, names)]
    emit_rows(output, [*columns, "secret"] if with_secrets else columns, rows)


@token.command("create")
@click.option("--owner", metavar="NAME", help="The token's owner.  [default: you]")
@repeated_option(
    "--renewer", "renewers", metavar="NAME", help="Another permitted renewer of the token; may be repeated."
)
@lifetime_option("--lifetime", "The maximum lifetime")
@connection_options
@output_option
def create_token(
    connection: Connection, output: str, owner: str | None, renewers: tuple[str, ...], lifetime: str | None
) -> None:
    """Create a token.

    To log in with it, use SCRAM with its id as the user name, its secret as the password, and tokenauth=true.
    """
    row = _row(users.create_token(connection, owner, renewers, _ms(lifetime)), with_secret=True)
    emit_object(output, row, lambda: [f"{name:<10} {value or '-'}" for name, value in row.items()])


@token.command()
@click.argument("token_id", metavar="TOKEN")
@lifetime_option("--for", "The token's new lifetime from now")
@connection_options
def renew(connection: Connection, token_id: str, lifetime: str | None) -> None:
    """Renew a token."""
    message(f"{token_id} expires {_time(users.renew_token(connection, token_id, _ms(lifetime)))}")


@token.command()
@click.argument("token_id", metavar="TOKEN")
@connection_options
def expire(connection: Connection, token_id: str) -> None:
    """Expire a token immediately."""
    users.expire_token(connection, token_id)
    message(f"{token_id} expired")


# -- helpers


def _mechanisms(account: ScramUser) -> list[ScramMechanism]:
    return [MECHANISMS[name] for name in account.mechanisms]


def password_from(name: str, *, password_file: str | None, generate: bool) -> str:
    """Generate or read the password as the options say. By default, prompt for it or read it from piped input."""
    if generate and password_file:
        raise CliError("give --generate or --password-file, not both", code=Exit.USAGE)
    if generate:
        generated = secrets.token_urlsafe(GENERATED_BYTES)
        click.echo(generated)
        return generated
    if password_file is None and sys.stdin.isatty():
        typed: str = click.prompt(f"Password of {name}", hide_input=True, confirmation_prompt=True, err=True)
        return typed
    if password_file in (None, STDIN):
        text = _first_line(sys.stdin.buffer)
    else:
        text = decode_text(Path(str(password_file)).read_bytes(), str(password_file))
    line = text.partition("\n")[0]
    if not line:
        source = "standard input" if password_file in (None, STDIN) else password_file
        hint = "--password-file FILE reads the password from a file"
        raise CliError(f"no password: the first line of {source} is empty", hint=hint, code=Exit.USAGE)
    return line


def _first_line(file: BinaryIO) -> str:
    """Return the first line of a stream. The rest is not read, because a pipe may never be closed."""
    lines = LineSplitter("standard input")
    complete: list[bytes] = []
    while not complete and (content := file.readline()):
        complete = lines.feed(content)
    return decode_text((complete or lines.end() or [b""])[0], "standard input")


def _ms(duration: str | None) -> int:
    """Convert an ISO-8601 duration to milliseconds. None selects a token's maximum lifetime."""
    if duration is None:
        return MAX_LIFETIME
    try:
        return duration_s(f"-{duration}") * MS_PER_S
    except ValueError:
        raise CliError(f"{duration!r} is not a duration like PT12H or P2D", code=Exit.USAGE) from None


def _row(info: DelegationTokenInfo, with_secret: bool) -> dict[str, Any]:
    row: dict[str, Any] = {
        "token": info.id,
        "owner": info.owner,
        "requester": info.requester,
        "renewers": list(info.renewers),
        "expires": _time(info.expires_ms),
        "longest": _time(info.longest_ms),
    }
    return {**row, "secret": base64.b64encode(info.secret).decode()} if with_secret else row


def _time(ms: int) -> str:
    return datetime.fromtimestamp(ms / MS_PER_S, UTC).isoformat(timespec="seconds")
