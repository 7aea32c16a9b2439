"""Decides whether `moldau streams` connects a program to the platform in the current folder."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

import click

from moldau.cli.common.output import message
from moldau.cli.common.platform_defaults import connect_to, running_platform
from moldau.cli.sql.files import program_id

if TYPE_CHECKING:
    from moldau.client.config import Connection


def program_connection(chosen: Connection, servers: str | None, settings: Mapping[str, str]) -> Connection | None:
    """Return the connection to the platform, or None. `servers` and `settings` are those in the program's code.

    `moldau up` replaces the address of the programs in its file, so their state is in the platform's broker. Any other
    program keeps an address of its own.
    """
    platform = running_platform(servers or chosen.bootstrap)
    if platform is None:
        return None
    context = click.get_current_context()
    program = program_id(context.params["program"])
    if servers and program not in platform.programs:
        message(f"note: {program} is not in {platform.name}, so this command uses its own address, {servers}")
        return None
    section = dict(platform.programs.get(program, {}))
    directory = section.pop("state.dir", "")
    if directory and context.command.name == "reset":  # a second instance must not share the directory
        settings = {"state.dir": directory, **settings}
    if section:
        platform = replace(platform, client={**platform.client, **section}, pem_files={})
    return connect_to(platform, replace(chosen, settings={**settings, **chosen.settings}))
