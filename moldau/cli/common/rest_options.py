"""The options of commands that call a REST API with the credentials of a cluster user."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, TypeVar

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.options import KEY_VALUE, NumberRange
from moldau.cli.common.profile_files import VARIABLE, Profile, active_profile

C = TypeVar("C", bound=Callable[..., Any])

LOGIN_HINT = "pass the credentials of a cluster user with --command-config FILE, a profile, or -X"


def login_options(profile_help: str, timeout_s: float = 10.0) -> Callable[[C], C]:
    """Adds the arguments `profile`, `command_config`, `settings` and `timeout_s`."""
    options = (
        click.option("--profile", envvar=VARIABLE, metavar="NAME", help=profile_help),
        click.option(
            "--command-config",
            envvar="MOLDAU_COMMAND_CONFIG",
            type=click.Path(exists=True, dir_okay=False),
            metavar="FILE",
            help="Client settings: sasl.username and sasl.password as credentials, ssl.ca.location for https.",
        ),
        click.option("-X", "settings", type=KEY_VALUE, multiple=True, metavar="KEY=VALUE", help="A client setting."),
        click.option(
            "--timeout",
            "timeout_s",
            type=NumberRange(0.1, 3600.0),
            default=timeout_s,
            show_default=True,
            help="Seconds to wait.",
        ),
    )

    def decorated(command: C) -> C:
        for option in reversed(options):
            command = option(command)
        return command

    return decorated


def profile_for(url: str | None, name: str | None) -> Profile:
    """The current profile's credentials are never sent to a URL that was given explicitly."""
    return Profile() if url and name is None else active_profile(Path.cwd(), name)


def client_settings(profile: Profile, command_config: str | None, given: Iterable[tuple[str, str]]) -> dict[str, str]:
    """The settings of the file, the profile and -X, in librdkafka's names. Raises CliError."""
    from moldau.client.config import from_java
    from moldau.core.base.properties import decode_properties, parse_properties

    file = command_config or profile.command_config
    try:
        read = from_java(parse_properties(decode_properties(Path(file).read_bytes(), file))) if file else {}
    except ValueError as error:
        raise CliError(f"{file}: {error}", code=Exit.USAGE) from None
    return {**read, **profile.settings, **dict(given)}
