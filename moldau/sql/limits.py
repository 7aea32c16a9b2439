"""Defines the limits on a SQL query's time, memory, rows and access."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True)
class Limits:
    """The limits of each query.

    Args:
        memory_bytes: The memory that DuckDB may use for groups, joins and sorting, before it spills to temporary files.
            The default is 80% of the machine's memory.
        timeout_s: The time after which a query is cancelled.
        rows_max: The number of rows at which a result is truncated.
        threads: DuckDB's threads. The default is one for each core.
        columns_max: How many fields of a topic become columns. The others are in the JSON column `_other`.
        describe_records_max: How many records DESCRIBE reads to find fields.
        clock_skew_s: How far the brokers' clocks may differ or jump back. It applies to topics with LogAppendTime: a
            scan with the condition `_timestamp < T` stops at the first record that is later than T plus this margin.
            With None, the scan reads to the end.
        transaction_wait_s: The timeout for each of two waits at the start of a query. First, the query waits until no
            commit is in progress. Second, it waits for open transactions that block the reading of committed records.
            After a timeout, the query runs with a warning.
        commit_skew_s: The longest expected delay between the commit markers of one transaction in different partitions.
            A query waits this long for a marker if the user may not describe an open transaction.
        is_locked: Allow only a single query, without files, temporary files, networks, extensions or settings.
        view_cache_bytes: The memory in which a database keeps the current rows of recently used views, in addition to
            `memory_bytes`. Later queries read only the new records of those views. One view may use half of that
            memory. With 0, no rows are kept.
    """

    memory_bytes: int | None = None
    timeout_s: float | None = None
    rows_max: int | None = None
    threads: int | None = None
    columns_max: int = 1000
    describe_records_max: int = 1_000_000
    clock_skew_s: float | None = 300
    transaction_wait_s: float = 2
    commit_skew_s: float = 0.25
    is_locked: bool = False
    view_cache_bytes: int = 0
