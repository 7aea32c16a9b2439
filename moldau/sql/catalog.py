"""Resolves the table names in a query to topics, declared tables and table functions.

Each table function is a DuckDB macro. The macro encodes the function's name and arguments as a table name, and selects
from that table. The catalog then decodes the name. This avoids rewriting the statement's text.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterable

from moldau.client.admin.metadata import all_topics
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.pipeline.discovery import internal_by_name
from moldau.sql.captured.names import captured_names, missing_table_advice
from moldau.sql.errors import QueryError
from moldau.sql.run import QueryRun
from moldau.sql.tables import ScannedTable, quoted

OpenTable = Callable[..., ScannedTable]
OpenSchema = Callable[[QueryRun, str, str], dict[str, ScannedTable]]

# Matches a table name that encodes a call. The arguments are hex-encoded, because table names ignore case.
_CALL = re.compile(r"(\w+)\(([0-9A-F,]*)\)")
_ARGUMENTS = ("first_name", "second_name", "third_name")


class Catalog:
    """Resolves table names to added tables, calls of table functions, or topics."""

    def __init__(self, connection: Connection, open_topic: OpenTable, open_schema: OpenSchema) -> None:
        self.open_schema = open_schema
        self._open_topic = open_topic
        self._connection = connection
        self.tables: dict[str, OpenTable] = {}
        self.functions: dict[str, OpenTable] = {}

    def topics(self, *, with_internal: bool = True) -> list[str]:
        """Ask the brokers for the names of the topics, and return them sorted."""
        with BrokerPool(self._connection) as brokers:
            topics = all_topics(brokers)
        return sorted(topics if with_internal else topics.keys() - internal_by_name(topics.values()))

    def has(self, name: str) -> bool:
        return name.lower() in map(str.lower, [*self.tables, *self.topics()])

    def open(self, run: QueryRun, name: str) -> ScannedTable:
        """Resolve a table name in a query to a table function call, an added table or a topic."""
        if (call := _CALL.fullmatch(name)) and call[1] in self.functions:
            return self.functions[call[1]](run, *_arguments(call))
        for added, open_table in self.tables.items():
            if added.lower() == name.lower():
                return open_table(run)
        return self._open_topic(run, self._topic(run, name))

    def captured_names(self) -> dict[str, str]:
        """Return the quoted SQL name of each captured table, by its topic and by its unquoted names."""
        return captured_names(self._connection, self.topics())

    def change_topic_advice(self, run: QueryRun, names: Iterable[str]) -> list[str]:
        """Return a hint for each of these table names that reads the change events of a captured table."""
        used: set[str] = set()
        for name in names:
            call = _CALL.fullmatch(name)
            used.update(_arguments(call) if call and call[1] in self.functions else [name])
        topics = run.topic_names()
        captured = captured_names(self._connection, topics)
        spellings = set(map(str.lower, used))
        return [
            f"{quoted(topic)} has change events; for the table's rows and columns, query {captured[topic]}"
            for topic in topics
            if topic in captured and topic.lower() in spellings
        ]

    def _topic(self, run: QueryRun, name: str) -> str:
        """Return the topic that a table name means, ignoring case. Raise QueryError if unknown or ambiguous."""
        spellings = [topic for topic in run.topic_names() if topic.lower() == name.lower()]
        if not spellings:
            advice = missing_table_advice(run, name, {table: quoted(table) for table in self.tables})
            raise QueryError(f"topic {name} does not exist, or you may not see it. {advice}")
        if len(spellings) == 1:
            return spellings[0]
        if [topic for topic in spellings if topic in run.text] != [name]:
            raise QueryError(f"the topics {' and '.join(spellings)} differ only in case; write topic('{spellings[0]}')")
        return name


def _arguments(call: re.Match[str]) -> list[str]:
    """Decode the arguments in a table name that encodes a call."""
    return [bytes.fromhex(digits).decode() for digits in call[2].split(",")]


def macro_of(function: str, open_table: OpenTable) -> str:
    """Return the CREATE MACRO statement for a table function, with one overload per argument count."""
    overloads = []
    for count in range(1, len(_ARGUMENTS) + 1):
        try:
            inspect.signature(open_table).bind("run", *_ARGUMENTS[:count])
        except TypeError:
            continue
        encoded = " || ',' || ".join(f"hex({argument}::VARCHAR)" for argument in _ARGUMENTS[:count])
        table = f"""'"{function}(' || {encoded} || ')"'"""
        overloads.append(f"({', '.join(_ARGUMENTS[:count])}) AS TABLE (FROM query_table({table}))")
    return f"CREATE OR REPLACE MACRO {quoted(function)}{', '.join(overloads)}"
