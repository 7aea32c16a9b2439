"""`moldau doctor`: check this machine and a cluster, and suggest a fix for each problem."""

from __future__ import annotations

from typing import Any

import click

from moldau.cli.common.data_dir import data_dir_option, default_data_dir
from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.options import connection_options, output_option
from moldau.cli.common.output import emit_rows, message
from moldau.cli.common.platform_defaults import platform_data_settings, platform_use
from moldau.cli.diagnostics.doctor_defaults import defaults_note
from moldau.cli.diagnostics.doctor_findings import CheckResult, exit_code, lines
from moldau.client.config import Connection


@click.command()
@data_dir_option
@click.option("--machine-only", is_flag=True, help="Check only this machine.")
@click.option("--cluster-only", is_flag=True, help="Check only the cluster.")
@click.option("--write", is_flag=True, help="Also produce and consume a record, in a temporary topic.")
@click.option("--strict", is_flag=True, help="Warnings count as failures.")
@connection_options
@output_option
def doctor(connection: Connection, output: str, data_dir: str | None, strict: bool, **chosen: Any) -> int:
    """Diagnose problems with this machine and any Kafka cluster.

    Checks the machine (Python, libraries, limits, clock, disk) and the cluster (connection, advertised addresses,
    partitions). Exits with 6 if a check fails.

    \b
    Examples:
      moldau doctor
      moldau doctor -b kafka:9092 --cluster-only --write
      moldau doctor --machine-only --data-dir /var/lib/moldau --output json
    """
    if chosen["machine_only"] and chosen["cluster_only"]:
        raise CliError("give --machine-only or --cluster-only, not both", code=Exit.USAGE)
    findings: list[CheckResult] = []
    if not chosen["cluster_only"]:
        from moldau.cli.diagnostics.doctor_machine import machine

        data_dir = data_dir or platform_data_settings({}).get("log.dirs", "").partition(",")[0]
        findings += machine(data_dir or default_data_dir())
    if not chosen["machine_only"]:
        from moldau.cli.diagnostics.doctor_cluster import cluster

        findings += cluster(connection, write=chosen["write"])
    if output == "table":
        for line in lines(findings):
            click.echo(line)
    else:
        emit_rows(output, ("check", "status", "found"), [finding.row() for finding in findings])
    if note := defaults_note(None if chosen["machine_only"] or exit_code(findings, strict=False) else connection):
        message(note)
    code = exit_code(findings, strict=strict)
    if code and not chosen["machine_only"] and platform_use().hint:
        message(f"hint: {platform_use().hint}")
    return code
