"""`moldau debug bundle`: write an archive of diagnostics for a bug report."""

from __future__ import annotations

import os
import re
import time
from typing import Any

import click

from moldau.cli.broker.storage import running_settings_of, settings_options
from moldau.cli.common.errors import CliError
from moldau.cli.common.options import connection_options_without_x
from moldau.cli.common.output import message
from moldau.cli.diagnostics.debug_bundle import BundleSources, pack, parts
from moldau.client.config import Connection
from moldau.core.base.errors import ConfigError
from moldau.core.offline.storage_tool import directories_of
from moldau.security.redaction import Redactor, secrets_in


@click.group()
def debug() -> None:
    """Collect diagnostics for a bug report."""


@debug.command()
@click.argument("target", metavar="[FILE]", required=False, type=click.Path(dir_okay=False))
@click.option(
    "--log", "logs", multiple=True, type=click.Path(exists=True, dir_okay=False), help="A log file; may be repeated."
)
@click.option("--unit", default="", metavar="NAME", help="Include the journal of this systemd unit.")
@click.option("--metrics", metavar="HOST:PORT", help="The broker's moldau.metrics.listener.")
@settings_options
@connection_options_without_x
def bundle(
    connection: Connection, target: str | None, logs: tuple[str, ...], unit: str, metrics: str | None, **options: Any
) -> None:
    """Write an archive of diagnostics for a bug report.

    Run this command on the broker's machine. It collects, where available: versions, settings, recent log lines,
    metrics, threads, topics and groups, but no records. Passwords and keys are redacted. Addresses and the names of
    topics, groups and users are not: review the archive before you send it. The limit is 64 MiB before compression.

    \b
    Example:
      moldau debug bundle --data-dir /var/lib/moldau --unit moldau -b localhost:9092
    """
    settings = _settings(**options)
    dirs = (directories_of(settings) if settings else []) or ["."]
    path = target or time.strftime("moldau-debug-%Y%m%d-%H%M%S.tar.gz")
    places = BundleSources(
        dirs, logs, unit, metrics if metrics is not None else settings.get("moldau.metrics.listener", "")
    )
    redactor = Redactor(secrets_in({**os.environ, **settings, **connection.settings}) | _remote_keys(settings))
    try:
        handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:
        raise CliError(f"{path} already exists: choose another file name") from None
    with open(handle, "wb") as stream:
        outcomes = pack(parts(connection, places), redactor, stream)
    for name, outcome in outcomes.items():
        if outcome != "ok":
            message(f"{name}: {redactor(outcome)}")
    collected = sum(outcome == "ok" for outcome in outcomes.values())
    click.echo(f"{path}: {collected} of {len(outcomes)} parts, {os.path.getsize(path)} bytes")


def _remote_keys(settings: dict[str, str]) -> set[str]:
    """Return the encryption keys of tiered storage, without their names."""
    return set(re.findall(r":\s*([^\s,]{8,})", settings.get("moldau.remote.storage.keys", "")))


def _settings(**options: Any) -> dict[str, str]:
    """Return the broker's settings. If they are invalid, print the error and return only the data directory.

    Invalid settings must not stop the command, because they may be the reason for the bug report.
    """
    try:
        return running_settings_of(**options)
    except ConfigError as error:
        message(f"the settings cannot be used: {error}")
        return {"log.dirs": options["data_dir"]} if options["data_dir"] else {}
