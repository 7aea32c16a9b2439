"""Decides whether `moldau streams` connects a program to the platform in the current folder."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

import click

from moldau.cli.common.output import message
from moldau.cli.common.platform_defaults import connect_to, running_platform
from moldau.cli.common.sql_files import program_id
from moldau.core.base.defaults import SETTING

if TYPE_CHECKING:
    from moldau.client.config import Connection


def program_connection(chosen: Connection, servers: str | None, settings: Mapping[str, str]) -> Connection | None:
    """Return a stream program's connection to this folder's platform.

    Return None if the program should not use the platform, for example if the platform is not running or the user has
    chosen a cluster.

    `servers` and `settings` come from the program's code. If the program is listed in the platform file, `servers` is
    ignored, because `moldau up` stores the program's state in the platform's cluster. For any other program, an address
    in the code takes precedence.
    """
    platform = running_platform(servers or chosen.bootstrap)
    if platform is None:
        return None
    context = click.get_current_context()
    program = program_id(context.params["program"])
    if servers and program not in platform.programs:
        message(f"note: {program} is not in {platform.name}, so this command uses the address in its code, {servers}")
        return None
    section = dict(platform.programs.get(program, {}))
    directory = section.pop("state.dir", "")
    # Pass the platform's state.dir only to the `reset` command. A second running instance of the program must not share
    # that directory.
    if directory and context.command.name == "reset":
        settings = {"state.dir": directory, **settings}
    if SETTING in section:  # it overrides the program's code, as under `moldau up`
        settings = {**settings, SETTING: section.pop(SETTING)}
    if section:
        platform = replace(platform, client={**platform.client, **section}, pem_files={})
    return connect_to(platform, replace(chosen, settings={**settings, **chosen.settings}))
