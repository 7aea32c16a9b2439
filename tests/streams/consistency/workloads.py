"""Random programs with their input, in SQL and in Python, and DuckDB's results for any part of that input."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from random import Random
from typing import Any, NamedTuple, Protocol

from tests.streams.generated.checking import compare_table, expected_rows, load_records
from tests.streams.generated.operators import STREAM_TOPICS, TABLE_TOPICS, Keys
from tests.streams.generated.programs import Program, random_program
from tests.streams.generated.runners import decoded_result, encoded_records
from tests.streams.generated.scenarios import END_MS, START_MS, RandomInputs, Record
from tests.support import sql_views
from tests.support.sql_generator import QueryGenerator, for_duckdb

APP = "generated"
# The results of these operators depend only on the records that were read. The others wait for a time or for a call.
_IMMEDIATE_OPERATORS = {
    "source",
    "filter_rows",
    "map_rows",
    "flat_map",
    "with_key",
    "as_table",
    "merge",
    "join_tables",
    "aggregate",
    "aggregate_all",
    "aggregate_with_ttl",
    "aggregate_impure",
    "reduce",
    "explode",
}

Rows = Mapping[bytes | None, bytes]  # the current values of a view, by record key


class Input(NamedTuple):
    """An input record. `source` is what the generator made, or None if the record does not change any result."""

    topic: str
    partition: int
    key: bytes | None
    value: bytes | None
    timestamp: int
    source: Any


class Workload(Protocol):
    """A program and its input.

    `views` has the input topics of each updating output. A program that `waits` may have windows or async calls, so
    only its final results equal DuckDB's.
    """

    text: str
    inputs: list[Input]
    views: dict[str, set[str]]
    with_shared_keys: set[str]  # the views in which several rows may have one key; each of those rows is written
    with_each_change: set[str]  # the views that copy a captured table, which writes each of its changes
    skips_equal_rows: bool  # whether a view never writes the value that a key already has
    waits: bool
    now_ms: int

    def compare(self, views: Mapping[str, Rows], read: Sequence[Any]) -> None:
        """Raise AssertionError unless the views equal their queries over `read`, which has values of `Input.source`."""


class _UntimedQueryGenerator(QueryGenerator):
    _windows = QueryGenerator._grouping
    _timed_join = QueryGenerator._join


class SqlWorkload:
    """One or two random views, and a view that counts the rows of the first."""

    skips_equal_rows = True

    def __init__(self, seed: int, partitions: int, count: int, *, waits: bool = False) -> None:
        self.waits = waits
        self.with_shared_keys = set()
        self.with_each_change = set()
        self._queries = {f"v{number}": query for number, query in enumerate(self._choose_queries(Random(seed)))}
        views = self._queries | {"total": "SELECT count(*) AS n FROM v0"}
        self._queries["total"] = f"SELECT count(*) AS n FROM ({self._queries['v0']})"
        self.views = {view: set(sql_views.named_tables(query)) for view, query in self._queries.items()}
        tables = set.union(*self.views.values())
        script = _declarations(tables, is_timed=waits)
        script += "".join(f"CREATE MATERIALIZED VIEW {view} AS {query};\n" for view, query in views.items())
        self.text = f'from moldau.streams import App\n\napp = App("{APP}")\napp.sql("""\n{script}""")\n'
        events = [event for event in sql_views.changes(seed, 20 * count) if event[0] in tables][:count]
        self.inputs = [self._input(event, partitions) for event in events]
        self.now_ms = self.inputs[-1].timestamp

    def compare(self, views: Mapping[str, Rows], read: Sequence[Any]) -> None:
        with sql_views.database(read, " ".join(self._queries[view] for view in views)) as database:
            for view, rows in views.items():
                sql_views.assert_same_rows(database, for_duckdb(self._queries[view]), rows.values())

    def _choose_queries(self, random: Random) -> Iterator[str]:
        generator = (QueryGenerator if self.waits else _UntimedQueryGenerator)(random)
        for _ in range(random.randint(1, 2)):
            query = generator.query(random.randint(1, 3))
            while not _has_changing_result(query):
                query = generator.query(random.randint(1, 3))
            if self.waits or not _is_updating(query):
                query = f"SELECT c0::TEXT AS a, c1::TEXT AS b, count(*) AS n FROM ({query}) GROUP BY ALL"
            yield query

    @staticmethod
    def _input(event: Any, partitions: int) -> Input:
        table, key, row, time = event
        encoded_key = None if key is None else key.encode()
        partition = (row["seq"] if encoded_key is None else sum(encoded_key)) % partitions
        value = None if row is None else json.dumps(row).encode()
        return Input(
            topic=table,
            partition=partition,
            key=encoded_key,
            value=value,
            timestamp=int(time.timestamp() * 1000),
            source=event,
        )


class SumsWorkload(SqlWorkload):
    """Fixed views that almost every record changes, through paths of unequal length. Only the input is random."""

    def _choose_queries(self, random: Random) -> Iterator[str]:
        sums = """SELECT country, count(*) AS n, sum(price) AS prices
            FROM bids LEFT JOIN items ON item = id LEFT JOIN sellers ON seller = name GROUP BY country"""
        yield sums
        yield f"SELECT sum(n) AS difference FROM (SELECT n FROM ({sums}) UNION ALL SELECT -1 FROM bids)"


def _declarations(tables: set[str], *, is_timed: bool) -> str:
    if is_timed:
        return sql_views.TABLES
    return "".join(f"CREATE TABLE {table} ({sql_views.COLUMNS[table]});\n" for table in sorted(tables))


def _has_changing_result(query: str) -> bool:
    """Return whether more input changes a query's result. About a third of all random queries have a constant one."""
    results = []
    for count in 25, 80:
        with sql_views.database(list(sql_views.changes(0, count)), query) as database:
            results.append(sql_views.counted(database.sql(for_duckdb(query))))
    return results[0] != results[1]


def _is_updating(query: str) -> bool:
    return "GROUP BY" in query or any(table in sql_views.KEYS for table in sql_views.named_tables(query))


class PythonWorkload:
    """A random program of the DSL that writes at least one table."""

    now_ms = START_MS + END_MS
    skips_equal_rows = False  # a change may affect only fields that the output does not select

    def __init__(self, seed: int, partitions: int, count: int, *, waits: bool = False) -> None:
        random = Random(seed)
        program = _table_program(random, waits=waits)
        self.waits = waits
        self.text = program.text
        self._tables = program.topics
        self.with_shared_keys = {view for view, rows in self._tables.items() if rows.keys is not Keys.UNIQUE}
        self.with_each_change = _captured_outputs(program)
        topics = [topic for topic in STREAM_TOPICS + TABLE_TOPICS if f'"{topic}"' in self.text]
        self.views = {
            view: {topic for topic in topics if f"'{topic}'" in rows.sql} for view, rows in self._tables.items()
        }
        generator = RandomInputs(random, topics)
        records = generator.first_rows()
        while len(records) < count:
            records += generator.batch(program)
        end = generator.check().time
        streams = [topic for topic in topics if topic in STREAM_TOPICS]
        ticks = [Record(topic, key, end, {"is_tick": True}) for topic in streams for key in range(partitions)]
        self.inputs = [
            Input(
                record.topic,
                partition=record.key % partitions,
                key=key,
                value=value,
                timestamp=START_MS + record.time,
                source=None if record in ticks else record,
            )
            for record in records + ticks
            for key, value in encoded_records(record)
        ]

    def compare(self, views: Mapping[str, Rows], read: Sequence[Any]) -> None:
        load_records(list(read))
        for view, rows in views.items():
            results = [decoded_result(key, 0, value) for key, value in rows.items()]
            compare_table(view, {result.key: result.value for result in results}, expected_rows(self._tables[view]))


def _table_program(random: Random, *, waits: bool) -> Program:
    """Return a program with at least two named steps, and with only tables as outputs."""
    while True:
        program = random_program(random, may_idle=False)
        tables = [output for output in program.outputs if program.relations[output.variable].is_table]
        program = replace(program, outputs=tuple(tables))
        named = [step for step in program.used_steps if step.inputs and f'"{step.name}"' in program.text]
        # With emit="record", a program asks for more than the net changes.
        if len(named) > 1 and _is_consistent(program) != waits and 'emit="record"' not in program.text:
            return program


def _captured_outputs(program: Program) -> set[str]:
    """Return the output topics that follow a captured table without another stateful step."""
    copies = set()
    for step in program.used_steps:
        is_captured = step.operator == "source" and "debezium" in program.relations[step.variable].python
        if is_captured or (step.operator in ("filter_rows", "map_rows") and step.inputs[0] in copies):
            copies.add(step.variable)
    return set(replace(program, outputs=tuple(out for out in program.outputs if out.variable in copies)).topics)


def _is_consistent(program: Program) -> bool:
    """Return whether every commit of a program must be right. This does not ask the plan, which could be too modest."""
    has_copies = {}  # whether several records come from one row, and have its key
    for step in program.used_steps:
        rows = program.relations[step.variable]
        merges_stream = step.operator == "merge" and any(f"'{topic}'" in rows.sql for topic in STREAM_TOPICS)
        if step.operator not in _IMMEDIATE_OPERATORS or merges_stream or "asynchronous" in rows.python:
            return False
        keeps_copies = step.operator in ("filter_rows", "map_rows") and has_copies[step.inputs[0]]
        has_copies[step.variable] = keeps_copies or step.operator in ("flat_map", "explode")
    return not any(has_copies[output.variable] for output in program.outputs)


WORKLOADS = {"sums": SumsWorkload, "sql": SqlWorkload, "python": PythonWorkload}
