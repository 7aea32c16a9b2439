"""`moldau config`: show, validate and migrate broker settings offline.

`moldau cluster config` and `moldau cluster alter` are for a running broker.
"""

from __future__ import annotations

import os
from typing import Any

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.option_kinds import choice_option, pairs_option
from moldau.cli.common.options import option_group, output_option
from moldau.cli.common.output import emit_rows, message
from moldau.core.base.errors import ConfigError
from moldau.core.config.sasl_config import is_secret
from moldau.core.config.sources import LoadedSettings, RawSetting, kafka_variables, load, read_file

COLUMNS = ("key", "value", "source")


@click.group()
def config() -> None:
    """Show, validate and migrate broker settings, without a running broker.

    MOLDAU_... and KAFKA_... variables apply as for `moldau serve`, unless --no-environment is given. To change a
    running broker, use `moldau cluster alter`.
    """


source_options = option_group(
    click.argument("files", metavar="[FILE]...", nargs=-1, type=click.Path(exists=True, dir_okay=False)),
    pairs_option("-X", "overrides", help="Set a config."),
    click.option("--no-environment", is_flag=True, help="Ignore MOLDAU_... and KAFKA_... variables."),
)


@config.command()
@source_options
@click.option("-a", "--all", "everything", is_flag=True, help="Include default values.")
@output_option
def show(output: str, everything: bool, **sources: Any) -> None:
    """Show the effective settings and the source of each.

    These are the settings that `moldau serve -c FILE` would use.

    \b
    Example:
      moldau config show server.properties
    """
    from moldau.core.config.node_config import options, supplied_settings

    settings = load_settings(**sources)
    supplied = supplied_settings(settings.values)
    settings.values.update(supplied)
    settings.sources.update(dict.fromkeys(supplied, "the set of defaults"))
    secrets = {key for key, option in options().items() if option.secret} | set(filter(is_secret, settings.values))
    rows: list[dict[str, str | None]] = [
        {"key": key, "value": "[hidden]" if key in secrets else text, "source": settings.sources.get(key, "default")}
        for key, text in settings.values.items()
    ]
    if everything:
        rows += [
            {"key": key, "value": None if option.nullable else option.text(option.default), "source": "default"}
            for key, option in options().items()
            if key not in settings.values and not option.internal
        ]
    emit_rows(output, COLUMNS, sorted(rows, key=lambda row: str(row["key"])))


@config.command()
@source_options
def validate(**sources: Any) -> int:
    """Validate settings as a broker does at startup.

    Reports all errors and exits with 6 if there are any. Warns about settings that have no effect.

    \b
    Example:
      moldau config validate server.properties
    """
    from moldau.core.config.node_config import config_warnings, parse_node_config
    from moldau.core.server.authentication.inter_node_login import inter_node_logins

    try:
        settings = load_settings(**sources)
        configs = parse_node_config(settings.values)
        inter_node_logins(configs.given, configs.broker, configs.cluster)
        notes = config_warnings(configs)
    except ConfigError as error:
        for line in str(error).splitlines():
            message(f"error: {line}")
        return Exit.CHECK_FAILED
    for warning in (*settings.warnings, *notes):
        message(f"warning: {warning}")
    message(f"valid: {len(settings.sources)} settings")
    return Exit.OK


@config.command()
@click.argument("file", metavar="[FILE]", required=False, type=click.Path(exists=True, dir_okay=False))
@click.option("--environment", is_flag=True, help="Also read KAFKA_... variables; they override the file.")
@choice_option("--to", "form", choices=("toml", "properties"), default="toml", help="The format of the new file.")
@click.option("--report", is_flag=True, help="Only show how each setting is treated.")
@output_option
def migrate(output: str, file: str | None, environment: bool, form: str, report: bool) -> int:
    """Convert Apache Kafka's server.properties for Moldau.

    Prints the new file. Settings without effect are left out and listed in comments, with the reason.

    \b
    Examples:
      moldau config migrate /etc/kafka/server.properties > moldau.toml
      moldau config migrate server.properties --report
      moldau config migrate --environment > moldau.toml
    """
    from moldau.core.config import migration

    rows = migration.verdicts(_kafka_settings(file, environment=environment))
    source = " and ".join([*([file] if file else []), *(["variables KAFKA_..."] if environment else [])])
    if report:
        emit_rows(output, ("key", "value", "verdict", "why"), [row._asdict() for row in rows])
    else:
        click.echo(migration.toml(rows, source) if form == "toml" else migration.properties(rows, source), nl=False)
    if any(row.key == "remote.log.storage.system.enable" and row.value.strip().lower() == "true" for row in rows):
        message(
            "warning: this broker uses Apache Kafka's tiered storage, whose remote segments Moldau cannot read. "
            "Before you migrate, copy each topic that has remote.storage.enable=true, or turn its tiering off (this "
            "deletes its remote records). For Moldau's own tiered storage, set moldau.remote.storage.url"
        )
    broken = [row for row in rows if row.verdict == migration.WRONG]
    for row in broken:
        message(f"error: {row.key}: {row.why}")
    return Exit.CHECK_FAILED if broken else Exit.OK


def _kafka_settings(file: str | None, *, environment: bool) -> dict[str, str]:
    """Return the settings in a file, overridden by the KAFKA_... variables if `environment` is set."""
    from moldau.core.config.node_config import options

    if file is None and not environment:
        raise CliError("nothing to migrate", hint="give a FILE or --environment", code=Exit.USAGE)
    settings = read_file(file) if file is not None else {}
    if environment:
        variables, warnings = kafka_variables(options(), os.environ)
        settings |= variables
        for warning in warnings:
            message(f"warning: {warning}")
    return settings


@config.command()
def reference() -> None:
    """Print the settings reference as Markdown."""
    from moldau.core.config.reference_page import page

    click.echo(page(), nl=False)


def load_settings(
    *, files: tuple[str, ...], overrides: tuple[tuple[str, str], ...], no_environment: bool
) -> LoadedSettings:
    """Merge all sources of settings as a broker does at startup. Raise ConfigError for an invalid setting."""
    from moldau.cli.common.data_dir import VARIABLE, default_data_dir
    from moldau.core.config.node_config import options

    environment = {} if no_environment else os.environ
    flags = {key: RawSetting(text, f"-X {key}") for key, text in overrides}
    if VARIABLE in environment:
        flags.setdefault("log.dirs", RawSetting(environment[VARIABLE], f"variable {VARIABLE}"))
    settings = load(options(), flags=flags, environment=environment, files=files, mode={}, offline=True)
    settings.values.setdefault("log.dirs", default_data_dir())
    return settings
