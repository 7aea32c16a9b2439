"""Defines the options for masks, which the console and the SQL port share."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from moldau.cli.common.option_kinds import file_option
from moldau.cli.common.options import F
from moldau.core.base.defaults import Part, supplied_settings

if TYPE_CHECKING:
    from moldau.serialization.masks.rules import MaskingRules

FOLLOW_ORIGINS = "follow-origins"


def masking_options(command: F) -> F:
    """Add --masking and --follow-origins to a command."""
    text = "Whether masks also apply to data that is derived from masked fields.  [default: false; in set 0.7: true]"
    command = click.option(f"--{FOLLOW_ORIGINS}", type=bool, metavar="true|false", help=text)(command)
    return file_option("--masking", help="A TOML file that lists record fields to hide.")(command)


def masking_rules(path: str | None, follow_origins: bool | None, defaults: str, part: Part) -> MaskingRules:
    """Return the rules that the options name. `defaults` is the chosen set. Raise ConfigError for an invalid file."""
    from moldau.serialization.masks.rules import MaskingRules, read

    if follow_origins is None:
        follow_origins = supplied_settings(defaults, part).get(FOLLOW_ORIGINS) == "true"
    return read(path).following_origins(follow_origins) if path else MaskingRules()
