"""`moldau profile`: manage named connection profiles."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Any

import click

from moldau.cli.common import profile_files
from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.invocation import with_invocation
from moldau.cli.common.option_kinds import pairs_option
from moldau.cli.common.options import output_option, validate_text_params
from moldau.cli.common.output import confirm, emit_object, emit_rows, message
from moldau.cli.common.profile_files import Profile, Profiles
from moldau.client.config import split_address

_SECRET = ("password", "secret", "key.pem", "jaas")
_HIDDEN = "(hidden)"


@click.group()
def profile() -> None:
    """Manage connection profiles. After `moldau profile use NAME`, all commands connect to that cluster.

    Profiles are stored in ~/.config/moldau/config.toml. A file .moldau.toml in the current folder or above it, up to
    the root of the git checkout, takes precedence. Options and variables override a profile. The --command-config file
    also overrides a profile, except for the broker address. A profile has no Connect worker: use --connect or
    MOLDAU_CONNECT.
    """


def _without_login(url: str) -> str:
    """Remove the user name and password from a URL."""
    scheme, slashes, rest = url.rpartition("//")
    return f"{scheme}{slashes}{rest.rpartition('@')[2]}"


@profile.command("list")
@output_option
def list_profiles(output: str) -> None:
    """List the profiles."""
    known = profile_files.all_profiles(Path.cwd())
    rows = [
        {"name": name, "bootstrap": saved.bootstrap, "current": name == known.current}
        for name, saved in sorted(known.named.items())
    ]
    emit_rows(output, ("name", "bootstrap", "current"), rows)


@profile.command()
@click.argument("name", required=False)
@output_option
def show(output: str, name: str | None) -> None:
    """Show a profile, or the current one. Secrets are hidden."""
    known = profile_files.all_profiles(Path.cwd())
    chosen = name or known.current
    if not chosen:
        raise CliError("no profile is current", hint="`moldau profile use NAME`", code=Exit.NOT_FOUND)
    saved = known.get(chosen)
    settings = {key: _HIDDEN if any(word in key for word in _SECRET) else text for key, text in saved.settings.items()}
    item: dict[str, Any] = {
        "name": chosen,
        "bootstrap": saved.bootstrap,
        "command_config": saved.command_config,
        "settings": settings,
        "registry": _without_login(saved.registry),
    }
    lines = [f"{key}={value}" for key, value in item.items() if key != "settings"]
    emit_object(output, item, lambda: [*lines, *(f"  {key}={text}" for key, text in settings.items())])


@profile.command()
@click.argument("name")
@click.option("-b", "--bootstrap", required=True, metavar="HOST:PORT", help="The bootstrap servers.")
@click.option("--command-config", default="", metavar="FILE", help="A properties file with client settings.")
@pairs_option("-X", "settings", help="A client setting.")
@click.option("--registry", default="", metavar="URL", help="The cluster's schema registry.")
@click.option("--replace", is_flag=True, help="Overwrite an existing profile of that name.")
def create(
    name: str,
    bootstrap: str,
    command_config: str,
    settings: tuple[tuple[str, str], ...],
    registry: str,
    replace: bool,
) -> None:
    """Save a connection profile as NAME.

    It does not become the current profile until `moldau profile use NAME`. Keep passwords in the file of
    --command-config rather than in -X.

    \b
    Example:
      moldau profile create staging -b localhost:9092
    """
    validate_text_params(click.get_current_context())
    path = profile_files.user_file()
    known = profile_files.read(path)
    if name in known.named and not replace:
        raise CliError(f"profile {name} already exists", hint="--replace overwrites it")
    file = str(Path(command_config).absolute()) if command_config else ""
    for server in bootstrap.split(","):
        split_address(server)
    created = Profile(bootstrap, file, dict(settings), registry)
    profile_files.write(path, Profiles(known.current, {**known.named, name: created}))
    message(f"saved in {path}")
    if profile_files.all_profiles(Path.cwd()).current != name:
        message(with_invocation(f"`moldau profile use {shlex.quote(name)}` makes it the current profile"))


@profile.command()
@click.argument("name", required=False)
@click.option("--none", is_flag=True, help="Use no profile, so that commands find the folder's platform again.")
def use(name: str | None, none: bool) -> None:
    """Make NAME the current profile.

    \b
    Example:
      moldau profile use staging
    """
    path = profile_files.user_file()
    if none == bool(name):
        raise CliError("give either a NAME or --none", code=Exit.USAGE)
    if name:
        profile_files.all_profiles(Path.cwd()).get(name)
    known = profile_files.read(path)
    profile_files.write(path, Profiles(name or "", known.named))
    if (current := profile_files.all_profiles(Path.cwd()).current) != (name or ""):
        message(f"warning: {profile_files.project_file(Path.cwd())} makes {current} the current profile in this folder")


@profile.command()
@click.argument("name")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
def delete(name: str, yes: bool) -> None:
    """Delete a profile. If it is from `moldau login`, log out too."""
    from moldau.cli.security.login import delete_login  # slow to import

    path = profile_files.user_file()
    known = profile_files.read(path)
    known.get(name)
    confirm(f"Delete profile {name}?", yes=yes)
    left = {other: saved for other, saved in known.named.items() if other != name}
    profile_files.write(path, Profiles("" if known.current == name else known.current, left))
    delete_login(name)


@profile.command()
def prompt() -> None:
    """Print the current profile's name, if any, for a shell prompt."""
    current = profile_files.all_profiles(Path.cwd()).current
    if current:
        click.echo(current)
