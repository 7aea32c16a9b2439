"""Checks that a MySQL server is set up for change data capture, and tells the administrator what to change.

The advice for managed services (RDS, Aurora, Cloud SQL and Azure) has not been tried on them.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

import pymysql

from moldau.connect.cdc.mysql.binlog import NEW_SNAPSHOT
from moldau.connect.cdc.mysql.server import Server
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.names import TableId
from moldau.connect.connector import StoredStop
from moldau.core.base.errors import ConfigError

logger = logging.getLogger("moldau.connect")

_NEEDED = {"binlog_format": "ROW", "binlog_row_image": "FULL", "binlog_row_metadata": "FULL"}


class _Service(NamedTuple):
    """A managed service. It has no option file, and does not allow SET GLOBAL or SET PERSIST."""

    parameters: str  # where variables are set
    binlog: str  # how the binlog is turned on


_AURORA = _Service("the DB cluster parameter group", "set binlog_format=ROW there, and reboot the writer")
_RDS = _Service("the instance's DB parameter group", "turn on automated backups, which turns on the binlog")
_CLOUD_SQL = _Service("the instance's database flags", "turn on point-in-time recovery, which turns on the binlog")
_AZURE = _Service("the server parameters", "set log_bin=ON there")


def _service(variables: Mapping[str, str]) -> _Service | None:
    """Recognize a managed service by the server's variables. Return None for any other server."""
    if "aurora_version" in variables:
        return _AURORA
    if variables["basedir"].startswith("/rdsdbbin/"):
        return _RDS
    if "-google" in variables["version"]:
        return _CLOUD_SQL
    return _AZURE if "-azure" in variables["version"] or "aad_auth_only" in variables else None


def variable_steps(variables: Mapping[str, str]) -> list[str]:
    """Return instructions for correcting a server's global variables, or an empty list if they are correct."""
    wrong = {name: value for name, value in _NEEDED.items() if variables[name] != value}
    if variables.get("binlog_row_value_options"):
        wrong["binlog_row_value_options"] = ""
    has_binlog = variables["log_bin"] == "ON"
    service = _service(variables)
    if has_binlog and not wrong:
        return []
    lines = ", ".join(f"{name}={value}" for name, value in wrong.items())
    if service is not None:
        turn_on = "" if has_binlog else service.binlog
        steps = [f"open {service.parameters}; {'; '.join(filter(None, [lines and f'set {lines}', turn_on]))}."]
    elif not has_binlog:
        steps = [f"add log_bin=binlog{lines and ', '}{lines} to [mysqld] in the option file, and restart the server."]
    else:
        is_mariadb = "mariadb" in variables["version"].lower()
        scope = "GLOBAL" if is_mariadb else "PERSIST"
        steps = ["run: " + " ".join(f"SET {scope} {name} = '{value}';" for name, value in wrong.items())]
        if is_mariadb:
            steps.append(f"Add {lines} to [mysqld] in its option file too.")
    if service is None:
        steps.append("On a managed service, use its parameter group, flags or server parameters instead.")
    if has_binlog and wrong.keys() != {"binlog_row_metadata"}:
        steps.append("Then reconnect the applications that write to the database.")
    return steps


def require_setup(settings: BinlogSettings, server: Server, tables: Sequence[TableId]) -> None:
    """Raise ConfigError, with all steps to take, if the server's version, variables or grants prevent capture."""
    if "binlog_row_metadata" not in server.variables:
        raise ConfigError(f"capture needs MySQL 8.0 or MariaDB 10.5 or newer, and the server is {server.version}")
    steps = variable_steps(server.variables)
    if not server.has_privileges(tables):
        steps.append(f"{'Also run' if steps else 'run'}: {server.grant}")
    if steps:
        raise ConfigError(f"the server is not set up for capture. As an administrator, {' '.join(steps)}")
    if _service(server.variables) in (_AURORA, _RDS):
        _warn_of_short_retention(settings, server)


def _warn_of_short_retention(settings: BinlogSettings, server: Server) -> None:
    """Warn if Amazon RDS has no retention time for binlogs, and therefore deletes them as soon as it can."""
    # Skip the check if the user may not read this table.
    with suppress(pymysql.OperationalError, pymysql.ProgrammingError):
        if server.control.rows(
            "SELECT 1 FROM mysql.rds_configuration WHERE name = 'binlog retention hours' AND value IS NULL"
        ):
            logger.warning(
                "%s: RDS deletes binlogs within minutes, even if they were not read yet. As an administrator, run:"
                " CALL mysql.rds_set_configuration('binlog retention hours', 168);",
                settings.name,
            )


def require_complete_binlog(server: Server, tables: Sequence[TableId], *, has_offset: bool) -> None:
    """Raise ConfigError if the server does not write the changes of these tables to its binlog.

    If the connector has an offset, changes may already be lost. The error is then a StoredStop, which a restart does
    not clear.
    """
    problem = _filtered_databases(server, tables) or _unlogged_replication(server)
    if problem and has_offset:
        raise StoredStop(f"{problem}. Changes may be missing from the topics. After the fix, {NEW_SNAPSHOT}")
    if problem:
        raise ConfigError(problem)


def _filtered_databases(server: Server, tables: Sequence[TableId]) -> str | None:
    """Return an error message if binlog_do_db or binlog_ignore_db leaves out a captured database."""
    only, never = server.log_filters()
    left_out = sorted({name for name, _ in tables if (name not in only if only else name in never)})
    if not left_out:
        return None
    option = "binlog_do_db" if only else "binlog_ignore_db"
    lines = ", ".join(f"{option}={name}" for name in left_out)
    return (
        f"the binlog leaves out the databases {', '.join(left_out)}. Exclude them from the connector, or"
        f" {'add' if only else 'remove'} the lines {lines} under [mysqld] in the server's option file, and restart it"
    )


def _unlogged_replication(server: Server) -> str | None:
    """Return an error message if the server is a replica that leaves replicated changes out of its binlog."""
    if not (server.omits_replica_updates and server.is_replicating()):
        return None
    option = "log_replica_updates" if "log_replica_updates" in server.variables else "log_slave_updates"
    service = _service(server.variables)
    where = service.parameters if service else "[mysqld] in its option file"
    return (
        f"the server is a replica that does not write replicated changes to its binlog. Add {option}=ON to {where}, "
        "and restart the server. If no captured table is replicated, set replica.updates.required=false instead"
    )
