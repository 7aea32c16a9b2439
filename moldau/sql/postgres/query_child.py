"""Runs the PostgreSQL port's jobs inside a query process."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from itertools import chain, repeat

import duckdb
import msgspec

from moldau.core.base.errors import MoldauError
from moldau.sql import Database
from moldau.sql.errors import LimitExceeded
from moldau.sql.postgres.backend import Job, Rows
from moldau.sql.postgres.catalog.queries import PostgresQueries
from moldau.sql.postgres.protocol.messages import binary_flags
from moldau.sql.postgres.types import TYPES_BY_OID, postgres_type
from moldau.sql.postgres.values.parameters import parameter_value
from moldau.sql.postgres.values.rows import data_rows, open_converter
from moldau.sql.service.child import is_fatal

# Matches a date with a UTC offset, which pgJDBC sends as an untyped parameter. DuckDB cannot cast this text, so the
# parameter's type must be inferred before the value is decoded.
_DATE_WITH_OFFSET = re.compile(rb"\d+-\d+-\d+ [+-][\d:]+")


class PostgresHandler:
    """Runs or describes the statements of one login."""

    def __init__(self, open_database: Callable[..., Database], user: str) -> None:
        self.database = open_database(views_as_tables=True)
        self._queries = PostgresQueries(self.database, user)
        self._converter = open_converter()
        self._zone = ""

    def run(self, job: Job) -> Iterator[bytes]:
        """Run a job, and yield its encoded Rows."""
        try:
            if job.parameters is None:
                yield _trailer(self._describe(job))
                return
            if (zone := job.settings.get("timezone", "UTC")) != self._zone:
                self._converter.execute("SET TimeZone = ?", [zone])
                self._zone = zone
            with self._queries.query(job.text, self._parameter_values(job), job.settings) as result:
                if result.is_truncated:
                    raise LimitExceeded(f"The result has more than {result.row_count:,} rows (--max-rows). Add LIMIT.")
                yield from data_rows(self._converter, result, binary_flags(job.formats, len(result.columns)))
                yield _trailer(Rows(result.columns, result.types, result.row_count, warnings=result.warnings))
        except (MoldauError, duckdb.Error) as error:
            if is_fatal(error):
                raise
            yield _trailer(Rows(error=(type(error).__name__, str(error))))

    def _parameter_values(self, job: Job) -> list[object]:
        """Decode a job's parameters. A parameter without a type normally stays a string, which DuckDB casts."""
        typed = list(zip(chain(job.parameter_oids, repeat(0)), job.parameters or (), strict=False))
        if any(not oid and _DATE_WITH_OFFSET.fullmatch(content or b"") for oid, (content, _) in typed):
            typed = list(zip(self._describe(job).parameter_oids, job.parameters or (), strict=False))
        return [parameter_value(self._converter, oid, *parameter) for oid, parameter in typed]

    def _describe(self, job: Job) -> Rows:
        """Return a statement's columns and parameter types. A type that the client has declared is kept."""
        declared = [TYPES_BY_OID[oid].duckdb_type if oid in TYPES_BY_OID else None for oid in job.parameter_oids]
        columns, types, parameter_types = self._queries.describe(job.text, declared, job.settings)
        typed = zip(chain(job.parameter_oids, repeat(0)), parameter_types, strict=False)
        return Rows(columns, types, parameter_oids=[oid or postgres_type(kind).oid for oid, kind in typed])


def _trailer(rows: Rows) -> bytes:
    encoded = msgspec.json.encode(rows)
    return encoded + len(encoded).to_bytes(4)
