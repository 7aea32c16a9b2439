"""The options of commands that call a REST API with the credentials of a cluster user."""

from __future__ import annotations

import functools
import os
import re
import shlex
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import click

from moldau.cli.common.errors import usage_errors
from moldau.cli.common.option_kinds import pairs_option
from moldau.cli.common.options import (
    command_config_option,
    timeout_option,
    validate_text_params,
    warn_of_overridden_profile,
)
from moldau.cli.common.output import message
from moldau.cli.common.platform_defaults import (
    has_own_login,
    names_cluster,
    platform_at,
    platform_use,
    running_platform,
    without_login,
)
from moldau.cli.common.profile_files import REGISTRY_VARIABLE, VARIABLE, Profile, active_profile, all_profiles
from moldau.core.base.errors import ConfigError
from moldau.core.base.properties import parse_properties

_LOGIN_HINT = "pass the credentials of a cluster user with --command-config FILE, a profile, or -X"
_HINT_KEY = f"{__name__}.hint"


class RestLogin(NamedTuple):
    """The options that select a REST API, and the credentials for it."""

    url: str | None
    profile: str | None
    command_config: str | None
    settings: Iterable[tuple[str, str]]
    timeout_s: float


def rest_options(
    url_option: Callable[[Callable[..., Any]], Callable[..., Any]],
    open_client: Callable[[RestLogin], AbstractContextManager[Any]],
    profile_help: str,
    timeout_s: float = 10.0,
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return a decorator that adds the options of `RestLogin` to a command, and passes it an open `client`."""

    def decorate(command: Callable[..., Any]) -> Callable[..., Any]:
        @url_option
        @click.option("--profile", envvar=VARIABLE, metavar="NAME", help=profile_help)
        @command_config_option(
            "Client settings: sasl.username and sasl.password as credentials, ssl.ca.location for https."
        )
        @pairs_option("-X", "settings", help="A client setting.")
        @timeout_option(timeout_s, "Seconds to wait.")
        @functools.wraps(command)
        def with_client(*args: Any, **kwargs: Any) -> Any:
            validate_text_params(click.get_current_context())
            with open_client(RestLogin._make(kwargs.pop(name) for name in RestLogin._fields)) as client:
                return command(*args, client=client, **kwargs)

        return with_client

    return decorate


def rest_target(login: RestLogin, section: str, default_url: str) -> tuple[str, dict[str, str]]:
    """Return the URL and the client settings for a schema registry or a Connect worker.

    `section` is "registry" or "connect". The URL is taken from the first of these that has one: the options, the
    profile, `moldau up` in this folder, and `default_url`.
    """
    from moldau.client.oidc.saved_login import uses_saved_login

    is_implicit = login.profile is None and not _has_credentials(login)
    if login.url and is_implicit:
        return login.url, client_settings(_profile_naming(login.url, section), None, login.settings)
    profile = profile_for(login.url, login.profile)
    settings = client_settings(profile, login.command_config, login.settings)
    url = login.url or (profile.registry if section == "registry" else "")
    if url:
        if section == "registry":
            warn_of_overridden_profile("url", REGISTRY_VARIABLE, profile.registry)
        return url, settings
    servers = os.environ.get("MOLDAU_BOOTSTRAP") or profile.bootstrap or settings.get("bootstrap.servers", "")
    is_chosen = servers or login.profile or profile != Profile() or names_cluster(settings)
    platform = platform_at(servers) if is_chosen else running_platform(default_url, section)
    if platform is None or section not in platform.addresses:
        if is_chosen:
            message(
                f"note: this command uses {default_url}, which may serve another cluster; override with --{section} URL"
            )
        if is_implicit and uses_saved_login(settings):
            _record_withheld_login(section)
            return default_url, dict(login.settings)
        return default_url, settings
    url = platform.addresses[section]
    platform_use().adopt(platform, f"{section} {re.sub('//[^/]*@', '//', url)}")
    client = without_login(platform.client, settings) if is_chosen or has_own_login(settings) else platform.client
    return url, {**client, **settings}


def login_hint() -> str:
    """Return the hint for a request that a REST API has denied."""
    context = click.get_current_context(silent=True)
    return str(context.meta.get(_HINT_KEY, _LOGIN_HINT)) if context else _LOGIN_HINT


def _has_credentials(login: RestLogin) -> bool:
    """Return whether the user has given credentials in a file, in the URL or with -X."""
    is_in_url = "@" in (login.url or "")
    return bool(login.command_config) or is_in_url or any(key.startswith("sasl.") for key, _ in login.settings)


def _profile_naming(url: str, section: str) -> Profile:
    """Return the current profile if `url` is its registry, or else an empty profile."""
    from moldau.client.net.http_client import parse_base_url

    with suppress(ConfigError):  # a command with its own URL works even if the profiles are invalid
        profile = active_profile(Path.cwd(), None)
        named = profile.registry if section == "registry" else ""
        if named and parse_base_url(named, section).url == parse_base_url(url, section).url:
            return profile
        if profile.command_config or profile.settings:
            _record_withheld_login(section)
    return Profile()


def _record_withheld_login(section: str) -> None:
    """Make `login_hint` explain that the current profile's login was not sent."""
    name = shlex.quote(all_profiles(Path.cwd()).current)
    hint = f"profile {name} does not name this server, so its login was not sent; to send it, add --profile {name}"
    if section == "registry":
        hint += ", or save the address with --registry URL of `moldau login` or `moldau profile create`"
    if context := click.get_current_context(silent=True):
        context.meta[_HINT_KEY] = hint


def profile_for(url: str | None, name: str | None) -> Profile:
    """Return the profile to use for a REST API.

    If `url` is given, a profile is used only if `name` is given too. This keeps the current profile's credentials from
    being sent to another server.
    """
    return Profile() if url and name is None else active_profile(Path.cwd(), name)


def client_settings(profile: Profile, command_config: str | None, given: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return the merged client settings of the file, the profile and -X, under librdkafka's names.

    Raise CliError if the file is invalid.
    """
    from moldau.client.config import from_java, properties_text

    file = command_config or profile.command_config
    with usage_errors(file or ""):
        read = from_java(parse_properties(properties_text(file)))
    return {**read, **profile.settings, **dict(given)}
