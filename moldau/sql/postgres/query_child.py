"""Runs the PostgreSQL port's jobs inside a query process."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator

import msgspec
import pyarrow as pa

from moldau.core.base.errors import MoldauError
from moldau.sql import Database
from moldau.sql.errors import LimitExceeded
from moldau.sql.postgres.backend import Job, Rows
from moldau.sql.postgres.catalog.queries import PostgresQueries
from moldau.sql.service.child import is_out_of_memory


class PostgresHandler:
    """Runs or describes the statements of one login."""

    def __init__(self, open_database: Callable[..., Database], user: str) -> None:
        self.database = open_database(views_as_tables=True)
        self._queries = PostgresQueries(self.database, user)

    def run(self, job: Job) -> Iterator[bytes]:
        """Run a job, and yield its encoded Rows."""
        try:
            if job.parameter_types is not None:
                yield _header(Rows(*self._queries.describe(job.text, job.parameter_types, job.settings)))
                return
            with self._queries.query(job.text, job.parameters, job.settings) as result:
                if result.is_truncated:
                    raise LimitExceeded(f"The result has more than {result.row_count:,} rows (--max-rows). Add LIMIT.")
                yield _header(Rows(result.columns, result.types, warnings=result.warnings))
                with pa.ipc.new_stream(buffer := io.BytesIO(), result.schema) as writer:
                    for batch in result.batches():
                        writer.write_batch(batch)
                        yield buffer.getvalue()
                        buffer.truncate(buffer.seek(0))
                yield buffer.getvalue()
        except MoldauError as error:
            if is_out_of_memory(error):
                raise
            yield _header(Rows(error=(type(error).__name__, str(error))))


def _header(rows: Rows) -> bytes:
    encoded = msgspec.json.encode(rows)
    return len(encoded).to_bytes(4) + encoded
