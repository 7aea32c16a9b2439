"""Defines the limits of the query service."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class SqlLimits:
    """The limits on the SQL queries of a server's users.

    `memory_bytes` covers a query's whole process, except for its libraries. `queries_max` queries can run at a time,
    and 0 disables SQL. `sandbox` is "auto", "required" or "off". Error messages use `flag_prefix` to name command-line
    flags, such as `--sql-memory`.
    """

    timeout_s: float = 60.0
    memory_bytes: int = 1024 << 20
    rows_max: int = 10_000
    queries_max: int = 4
    sandbox: str = "auto"
    flag_prefix: str = "--sql-"
    cache_bytes: int = 128 << 20  # for the current rows of views; it counts towards `memory_bytes`

    @property
    def memory_message(self) -> str:
        return (
            f"The query needs too much memory: its process has {self.memory_bytes >> 20} MiB "
            f"({self.flag_prefix}memory). Select fewer records or groups, or run it with `moldau sql`."
        )

    @property
    def timeout_message(self) -> str:
        flag = "--query-timeout" if self.flag_prefix == "--" else f"{self.flag_prefix}timeout"
        return (
            f"The query was stopped after {self.timeout_s:g} s ({flag}). "
            "Add a condition on _timestamp, or run it with `moldau sql`."
        )
