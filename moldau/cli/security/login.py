"""`moldau login` and `moldau logout`: get and revoke the tokens with which commands log in.

A login is a profile with two files in the folder `logins`, beside the user's profiles. One file has the client
settings, and the other has the tokens.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any
from urllib.parse import quote

import click

from moldau.cli.common import profile_files
from moldau.cli.common.errors import CliError, Exit, needs_diagnosis
from moldau.cli.common.oidc_options import identity_provider, oidc_options, oidc_settings
from moldau.cli.common.options import deferred_connection_options
from moldau.cli.common.output import message
from moldau.cli.common.platform_defaults import platform_connection, platform_url
from moldau.cli.common.profile_files import Profile, Profiles
from moldau.client.config import Connection
from moldau.client.errors import Unreachable
from moldau.client.net.http_client import parse_base_url
from moldau.client.net.user_logins import LoginTarget
from moldau.client.oidc.broker_login import accepted_connection, require_token_logins
from moldau.client.oidc.saved_login import SUFFIX, LoginFile, SavedLogin
from moldau.core.base.errors import MoldauError
from moldau.core.base.private_files import write_private
from moldau.core.base.properties import escape_value
from moldau.core.net.access_token import ENDPOINT

DEFAULT_NAME = "sso"
_NOT_SAVED = ("sasl.password", "log_level")
_HINT_TLS = "a TLS listener needs -X security.protocol=SASL_SSL, and a private CA also needs -X ssl.ca.location=FILE"


@click.command()
@oidc_options("--")
@click.option(
    "--save-as", metavar="NAME", help=f"The profile to save.  [default: the selected login, or {DEFAULT_NAME}]"
)
@click.option(
    "--registry",
    "registry_url",
    metavar="URL",
    help="The schema registry that gets your token.  [default: the profile's, or this folder's platform]",
)
@click.option(
    "--print-token", is_flag=True, help="Do not log in, but print a valid access token of the selected login."
)
@deferred_connection_options
def login(
    connection: Connection, save_as: str | None, registry_url: str | None, print_token: bool, **flags: Any
) -> None:
    """Log in at an OpenID Connect provider, by confirming a code in any browser.

    The login is saved as a profile, which becomes the current one. Commands then send your access token to the
    cluster, and refresh it when necessary. Without --issuer, this repeats the login of the selected profile.

    \b
    Examples:
      moldau login --issuer https://login.example.org --client-id moldau
      moldau login --profile sso
      export PGPASSWORD=$(moldau login --print-token)
    """
    if registry_url:
        parse_base_url(registry_url, "--registry")
    params = click.get_current_context().params
    known = profile_files.all_profiles(Path.cwd())
    selected = params["profile"] or ("" if params["bootstrap"] else known.current)
    if print_token:
        if oidc_settings("--", flags, connection.settings) or save_as or registry_url:
            raise CliError("--print-token does not log in", hint="log in without it first", code=Exit.USAGE)
        click.echo(_required_login(known, selected).current_tokens().access_token)
        return
    is_repeated = _is_login(known, selected)
    name = save_as or (selected if is_repeated else DEFAULT_NAME)
    if name in known.named and not _is_login(known, name):
        raise CliError(f"profile {name} exists, and is not from `moldau login`", hint="choose a name with --save-as")
    connection = platform_connection(connection)
    settings = oidc_settings("--", flags, connection.settings)
    if settings is None and not is_repeated:
        raise CliError("give --issuer and --client-id, or select an earlier login with --profile", code=Exit.USAGE)
    provider = identity_provider(settings or _login_file(selected).read().provider)
    target = LoginTarget(name, connection)
    _check_listener(target)
    tokens = provider.log_in_device(lambda url, code: message(f"open {url} and confirm the code {code}"))
    accepted = accepted_connection(target, tokens.access_token)

    registry = known.get(selected).registry if selected else platform_url("registry") or ""
    _save(name, accepted, registry_url or registry, SavedLogin(provider.settings, tokens))
    message(f"logged in to {accepted.bootstrap} as {tokens.name}; saved as profile {name}")
    current = os.environ.get(profile_files.VARIABLE) or profile_files.all_profiles(Path.cwd()).current
    if current != name or os.environ.get("MOLDAU_BOOTSTRAP"):
        message(f"warning: a variable or {profile_files.PROJECT_FILE} overrides it; add --profile {name} to commands")
    if os.environ.get("MOLDAU_COMMAND_CONFIG"):
        message("warning: MOLDAU_COMMAND_CONFIG overrides this login; unset the variable")
    if not tokens.refresh_token:
        message(
            "warning: the login ends when this access token expires; for a refresh token, try --scope offline_access"
        )


@click.command()
@click.option("--profile", envvar=profile_files.VARIABLE, metavar="NAME", help="The login.  [default: the current one]")
def logout(profile: str | None) -> None:
    """Delete the tokens of `moldau login`, and revoke the refresh token at the provider.

    Running commands that use the login end. The profile remains, so that `moldau login` needs no options the next time.
    """
    known = profile_files.all_profiles(Path.cwd())
    name = profile or known.current
    _end(_required_login(known, name))
    message(f"logged out of profile {name}")


def delete_login(name: str) -> None:
    """Revoke and delete the login of a deleted profile, if the profile had one."""
    file = _login_file(name)
    if file.path.exists():
        try:
            _end(file)
        finally:
            file.path.unlink()
            _path(name, ".properties").unlink(missing_ok=True)


def _check_listener(target: LoginTarget) -> None:
    """Raise an error unless the cluster can be reached and accepts access tokens."""
    try:
        require_token_logins(target)
    except Unreachable as error:
        if needs_diagnosis(error):  # the general diagnosis would only complain that there is no login yet
            raise CliError(str(error), hint=_HINT_TLS) from None
        raise


def _end(file: LoginFile) -> None:
    """Delete the tokens and revoke them. They are deleted even if the provider is down."""
    saved = file.take_tokens()
    if saved.tokens:
        try:
            identity_provider(saved.provider).revoke(saved.tokens)
        except MoldauError as error:
            message(f"warning: the tokens were deleted, but not revoked: {error}")


def _save(name: str, connection: Connection, registry: str, saved: SavedLogin) -> None:
    """Write the files of a login, and make its profile the current one."""
    file = _login_file(name)
    file.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    file.save(saved)
    settings = {ENDPOINT: file.path.as_uri()}
    for key, value in connection.settings.items():
        if key not in _NOT_SAVED:  # paths become absolute, because the profile applies in every folder
            settings[key] = os.path.abspath(value) if key.endswith(".location") and os.path.exists(value) else value
    config = _path(name, ".properties")
    write_private(config, "".join(f"{key}={escape_value(value)}\n" for key, value in settings.items()), replace=True)
    profiles = profile_files.read(profile_files.user_file())
    profile = Profile(connection.bootstrap, str(config), registry=registry)
    profile_files.write(profile_files.user_file(), Profiles(name, {**profiles.named, name: profile}))


def _required_login(known: Profiles, name: str) -> LoginFile:
    """Return the file of a profile's login. Raise CliError if the profile is not from `moldau login`."""
    if not _is_login(known, name):
        raise CliError("no profile from `moldau login` is selected", hint="`moldau profile list`", code=Exit.NOT_FOUND)
    return _login_file(name)


def _is_login(known: Profiles, name: str) -> bool:
    return name in known.named and known.named[name].command_config == str(_path(name, ".properties"))


def _login_file(name: str) -> LoginFile:
    return LoginFile(_path(name, SUFFIX))


def _path(name: str, suffix: str) -> Path:
    return profile_files.user_file().absolute().with_name("logins") / f"{quote(name, safe='')}{suffix}"
