"""Defines the limits on a SQL query's time, memory, rows and access."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True)
class Limits:
    """The limits of each query.

    Args:
        memory_bytes: DuckDB's memory for groups, joins and sorting. It uses temporary files beyond that. The default
            is 80% of the machine's memory.
        timeout_s: The time after which a query is cancelled.
        rows_max: The number of rows at which a result is truncated.
        threads: DuckDB's threads. The default is one for each core.
        columns_max: How many fields of a topic become columns. The others are in the JSON column `_other`.
        describe_records_max: How many records DESCRIBE reads to find fields.
        clock_skew_s: How far the brokers' clocks may differ or jump back. With LogAppendTime, a scan ends this long
            after the latest time that its condition allows. None reads to the end.
        transaction_wait_s: How long a query looks for a moment without a commit in progress, and then waits for the
            open transactions that hide committed ones. After that, it runs with a warning.
        commit_skew_s: How far apart the markers of one commit may reach their partitions. A query waits this long
            if it finds an open transaction that writes nothing.
        is_locked: Allow only a single query, without files, temporary files, networks, extensions or settings.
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
