"""`moldau cluster features`, `upgrade` and `downgrade`: the feature levels of a cluster."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.option_kinds import pairs_option
from moldau.cli.common.options import connection_options, output_option
from moldau.cli.common.output import confirm, emit_rows, message
from moldau.client.admin.features import SAFE_DOWNGRADE, UNSAFE_DOWNGRADE, UPGRADE, describe_features, update_features
from moldau.client.admin.propagation import read_until
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool

LEVEL = click.IntRange(0, 32767)
_HINT_LIST = "`moldau cluster features` lists the features and their levels"

feature_option = pairs_option(
    "--feature", "pairs", required=True, metavar="NAME=LEVEL", help="A feature and its new level; may be repeated."
)
dry_run_option = click.option("--dry-run", is_flag=True, help="Validate the levels and change nothing.")


@click.command()
@connection_options
@output_option
def features(connection: Connection, output: str) -> None:
    """List the finalized and supported feature levels.

    Levels are numbers. For example, metadata.version 4.3-IV0 is 30.
    """
    with BrokerPool(connection) as brokers:
        rows = [asdict(feature) for feature in describe_features(brokers)]
    emit_rows(output, ("name", "level", "min_supported", "max_supported"), rows)


@click.command()
@feature_option
@dry_run_option
@connection_options
@output_option
def upgrade(connection: Connection, output: str, pairs: tuple[tuple[str, str], ...], dry_run: bool) -> None:
    """Raise feature levels. Every node must support the new levels. Some levels cannot be lowered again.

    \b
    Example:
      moldau cluster upgrade --feature transaction.version=2
    """
    _update(connection, output, _levels(pairs), UPGRADE, dry_run=dry_run, yes=True)


@click.command()
@feature_option
@click.option("--unsafe", is_flag=True, help="Allow a downgrade that loses metadata.")
@dry_run_option
@click.option("-y", "--yes", is_flag=True, help="Do not ask before an unsafe downgrade.")
@connection_options
@output_option
def downgrade(connection: Connection, output: str, pairs: tuple[tuple[str, str], ...], **flags: Any) -> None:
    """Lower feature levels. Level 0 disables a feature.

    \b
    Example:
      moldau cluster downgrade --feature transaction.version=1 --dry-run
    """
    kind = UNSAFE_DOWNGRADE if flags["unsafe"] else SAFE_DOWNGRADE
    _update(connection, output, _levels(pairs), kind, dry_run=flags["dry_run"], yes=flags["yes"])


def _levels(pairs: tuple[tuple[str, str], ...]) -> dict[str, int]:
    """Parse the --feature options into a level for each feature name."""
    levels: dict[str, int] = {}
    for name, text in pairs:
        if name in levels:
            raise CliError(f"feature {name} is given twice", code=Exit.USAGE)
        try:
            levels[name] = LEVEL.convert(text, None, None)
        except click.BadParameter:
            problem = f"--feature {name}={text}: a level is a number from 0 to {LEVEL.max}"
            raise CliError(problem, code=Exit.USAGE, hint=_HINT_LIST) from None
    return levels


def _update(
    connection: Connection, output: str, levels: dict[str, int], kind: int, *, dry_run: bool, yes: bool
) -> None:
    """Upgrade or downgrade features to the given levels, and print the old and new levels."""
    with BrokerPool(connection) as brokers:

        def current() -> dict[str, int]:
            return {feature.name: feature.level for feature in describe_features(brokers)}

        before = current()
        for name, level in levels.items():
            _check(name, before.get(name), level, kind)
        # An unknown feature counts as level 0, so disabling it needs no request.
        changes = {name: level for name, level in levels.items() if level != before.get(name, 0)}
        if changes:
            if kind == UNSAFE_DOWNGRADE and not dry_run:
                confirm(f"Downgrade {', '.join(changes)} even if metadata is lost?", yes=yes)
            update_features(brokers, changes, kind, timeout_s=connection.timeout_s, validate_only=dry_run)
        if changes and not dry_run:
            read_until(current, lambda now: changes.items() <= now.items(), connection.timeout_s)
    rows = [{"name": name, "level": before.get(name, 0), "new_level": level} for name, level in levels.items()]
    emit_rows(output, ("name", "level", "new_level"), rows)
    if dry_run or not changes:
        message("nothing was changed")
    for name in sorted(levels.keys() - before.keys()):
        message(f"warning: the broker does not know the feature {name}")


def _check(name: str, now: int | None, level: int, kind: int) -> None:
    """Raise CliError for enabling an unknown feature, or for a level change in the wrong direction."""
    if now is None:
        if level > 0:
            raise CliError(f"the broker does not know the feature {name}", code=Exit.NOT_FOUND, hint=_HINT_LIST)
    elif level < now if kind == UPGRADE else level > now:
        other = "downgrade" if kind == UPGRADE else "upgrade"
        hint = f"`moldau cluster {other} --feature {name}={level}` changes it"
        raise CliError(f"{name} is at level {now}: level {level} would {other} it", code=Exit.USAGE, hint=hint)
