"""Runs the PostgreSQL port's jobs inside a query process."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain, repeat

import duckdb
import msgspec

from moldau.core.base.errors import MoldauError
from moldau.sql import Database
from moldau.sql.errors import LimitExceeded
from moldau.sql.postgres.backend import Job, Rows, SessionRequests
from moldau.sql.postgres.catalog.queries import PostgresQueries
from moldau.sql.postgres.protocol.errors import PostgresError
from moldau.sql.postgres.protocol.messages import binary_flags
from moldau.sql.postgres.session_functions import SessionFunctions
from moldau.sql.postgres.types import TYPES_BY_OID, postgres_type
from moldau.sql.postgres.values.binding import bound_values
from moldau.sql.postgres.values.copy_data import copy_data
from moldau.sql.postgres.values.rows import data_rows, open_converter
from moldau.sql.service.child import is_fatal


class PostgresHandler:
    """Runs or describes the statements of one login."""

    def __init__(self, open_database: Callable[..., Database], user: str) -> None:
        self.database = open_database(views_as_tables=True)
        self._queries = PostgresQueries(self.database, user)
        self._session_functions = SessionFunctions(self.database)
        self._converter = open_converter()
        self._zone = ""

    def run(self, job: Job) -> Iterator[bytes]:
        """Run a job, and yield its encoded Rows."""
        try:
            with self._session_functions.available_to(job) as requests:
                if job.parameters is None:
                    yield _trailer(self._describe(job))
                else:
                    yield from self._query(job, requests)
        except (MoldauError, duckdb.Error) as error:
            if is_fatal(error):
                raise
            state = error.state if isinstance(error, PostgresError) else ""
            yield _trailer(Rows(error=(type(error).__name__, str(error)), error_state=state))

    def _query(self, job: Job, requests: SessionRequests | None) -> Iterator[bytes]:
        if (zone := job.settings.get("timezone", "UTC")) != self._zone:
            self._converter.execute("SET TimeZone = ?", [zone])
            self._zone = zone
        values = bound_values(self._converter, job, self._queries)
        with self._queries.query(job.text, values, job.settings) as result:
            if result.is_truncated:
                raise LimitExceeded(f"The result has more than {result.row_count:,} rows (--max-rows). Add LIMIT.")
            if job.copy:
                yield from copy_data(self._converter, result, job.copy)
            else:
                yield from data_rows(self._converter, result, binary_flags(job.formats, len(result.columns)))
            rows = Rows(result.columns, result.types, result.row_count, warnings=result.warnings, requests=requests)
            yield _trailer(rows)

    def _describe(self, job: Job) -> Rows:
        """Return a statement's columns and parameter types. A type that the client has declared is kept."""
        declared = [TYPES_BY_OID[oid].duckdb_type if oid in TYPES_BY_OID else None for oid in job.parameter_oids]
        columns, types, parameter_types = self._queries.describe(job.text, declared, job.settings)
        typed = zip(chain(job.parameter_oids, repeat(0)), parameter_types, strict=False)
        return Rows(columns, types, parameter_oids=[oid or postgres_type(kind).oid for oid, kind in typed])


def _trailer(rows: Rows) -> bytes:
    encoded = msgspec.json.encode(rows)
    return encoded + len(encoded).to_bytes(4)
