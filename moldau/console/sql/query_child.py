"""Runs one SQL query inside the child process, with the user's login. SQL sees only masked records."""

from __future__ import annotations

import os
import pickle
import resource
import signal
import sys
from collections.abc import Iterator
from concurrent.futures import Executor, ThreadPoolExecutor, wait
from contextlib import closing, contextmanager
from functools import cache, partial

from moldau.client.config import Connection
from moldau.console.auth.clusters import ConsoleCluster
from moldau.console.auth.sessions import ClusterLogin
from moldau.console.errors import describe_error
from moldau.console.monitoring.program_tables import masked_row
from moldau.console.rendering.filters import block
from moldau.console.services import registry_client
from moldau.console.sql.messages import QueryEvent, QueryFailure, QueryJob, QueryProgress, event_line
from moldau.console.sql.record_masks import record_mask
from moldau.console.sql.results import displayed
from moldau.core.base.orphans import signal_when_orphaned
from moldau.sql import ClusterError, Database, Limits
from moldau.sql.products.programs import ProgramTable, open_program_table

THREADS = 2
PROGRESS_EVERY_S = 0.2
MESSAGE_MAX = 4000  # error messages are cut to this many characters
_TABLES_HINT = "start the console with --program URL, and check that you may open the table on the Programs page"


@contextmanager
def open_database(job: QueryJob, executor: Executor) -> Iterator[Database]:
    """Yield a locked-down database with the job's login, masking rules and program tables.

    DuckDB gets half of the memory limit. The rest is for Python and for decoding records.
    """
    connection = Connection(job.bootstrap, job.settings, job.request_timeout_s)
    login = ClusterLogin(ConsoleCluster("", connection), connection, job.user, executor)
    masking = job.masking.also_by(login.other_name)
    registry = registry_client(job.registry, job.settings) if job.registry else None
    memory_bytes = job.limits.memory_bytes // 2
    limits = Limits(memory_bytes=memory_bytes, rows_max=job.limits.rows_max, threads=THREADS, is_locked=True)
    database = Database(connection, registry, limits=limits, masks=cache(lambda topic: record_mask(masking.of(topic))))
    database.duckdb.execute("SET arrow_lossless_conversion = true")  # preserves the types BIT and TIMETZ in the result
    tables = [
        ProgramTable(program, url, report, partial(masked_row, table=report, masks=masks) if any(masks) else None)
        for program, url, report, masks in job.tables
    ]
    database.add_table_function("program_table", partial(open_program_table, tables, _TABLES_HINT))
    with closing(login), database:
        yield database


def outcome_of(database: Database, job: QueryJob) -> QueryEvent:
    """Run the query, and return its result or failure."""
    try:
        return displayed(database.query(job.text))
    except Exception as error:
        if isinstance(error, MemoryError) or str(error).startswith("Out of Memory") or "File too large" in str(error):
            return QueryFailure(job.limits.memory_message)
        cause = error.__cause__ if isinstance(error, ClusterError) else None
        if (known := describe_error(cause or error)) is None:
            raise
        return QueryFailure(block(known[1][:MESSAGE_MAX]))


def main() -> None:
    """Read a query job from standard input, run it, and write its progress and outcome to standard output."""
    if not signal_when_orphaned(int(sys.argv[1]), signal.SIGKILL):
        return
    job: QueryJob = pickle.load(sys.stdin.buffer)
    _lower_limit(resource.RLIMIT_CORE, 0)  # disable core dumps, which would contain the password
    _lower_limit(resource.RLIMIT_FSIZE, job.limits.memory_bytes)  # limits the file that holds the result
    with (
        os.fdopen(os.dup(1), "wb") as events,
        ThreadPoolExecutor() as executor,
        open_database(job, executor) as database,
    ):
        os.dup2(2, 1)  # redirect stdout to stderr, so that printed text cannot corrupt the events
        running = executor.submit(outcome_of, database, job)
        while not wait([running], PROGRESS_EVERY_S).done:
            progress = database.progress
            events.write(event_line(QueryProgress(progress.records, progress.total)))
            events.flush()
        events.write(event_line(running.result()))
        events.flush()


def _lower_limit(kind: int, most: int) -> None:
    """Lower this process's resource limit `kind` to `most`, unless it is already lower."""
    current, _ = resource.getrlimit(kind)
    if current == resource.RLIM_INFINITY or most < current:
        resource.setrlimit(kind, (most, most))
