"""Finds the captured tables that a query names as `PREFIX.TABLE`, and suggests tables for names that are wrong."""

from __future__ import annotations

import difflib
from collections.abc import Mapping

from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.views.captured_tables import TableDeclaration, by_sql_name, read_tables, topic_name
from moldau.sql.declarations.tokens import qualified_names
from moldau.sql.errors import QueryError
from moldau.sql.run import QueryRun
from moldau.sql.tables import quoted

_EMPTY_TABLE_ADVICE = "An empty captured table needs moldau.empty.topics.enabled=true in its connector."


def named_tables(run: QueryRun, schema: str, required: str) -> dict[str, TableDeclaration]:
    """Return the tables of a schema that the query may name, by their names in lower case.

    The result is empty if there is no such schema. Raise QueryError if the schema lacks the table `required`, or if a
    name is ambiguous.
    """
    prefix = schema.lower()
    topics = [topic for topic in run.topic_names() if topic.lower().startswith(topic_name(prefix))]
    with BrokerPool(run.connection) as brokers:
        offered = by_sql_name(read_tables(brokers, topics).values())
    tables = [table for table in offered.values() if table.prefix.lower() == prefix]
    names = {name for qualifier, name in qualified_names(run.text) if qualifier == prefix}
    named = {}
    for name in names | {required.lower()}:
        matches = [table for table in tables if name in (table.table.lower(), table.long_name.lower())]
        if len(matches) > 1:
            choices = sorted(f"{quoted(table.prefix)}.{quoted(table.long_name)}" for table in matches)
            raise QueryError(f"several captured tables are named {schema}.{name}: write {' or '.join(choices)}")
        if matches:
            named[name] = matches[0]
    if tables and required.lower() not in named:
        siblings = {name: _sql_name(owner, name) for owner, name in offered if owner.lower() == prefix}
        advice = missing_table_advice(run, required, siblings)
        raise QueryError(
            f"Catalog Error: Table with name {schema}.{required} does not exist, or you may not see its topic. {advice}"
        )
    return named


def captured_names(connection: Connection, topics: list[str]) -> dict[str, str]:
    """Return the quoted SQL name of each captured table among `topics`, by its topic and by its unquoted names."""
    with BrokerPool(connection) as brokers:
        tables = by_sql_name(read_tables(brokers, topics).values())
    names = {}
    for (schema, name), table in tables.items():
        spellings = {table.table, f"{schema}.{name}"}.difference(topics)
        for spelling in (table.topic, *spellings):
            names[spelling] = _sql_name(schema, name)
    return names


def missing_table_advice(run: QueryRun, name: str, preferred: Mapping[str, str]) -> str:
    """Suggest the most similar table that the user may see. A captured table replaces its topic of change events.

    `preferred` has the quoted names of further tables, which replace other tables with the same unquoted name.
    """
    topics = run.topic_names()
    captured = captured_names(run.connection, topics)
    names = {topic: quoted(topic) for topic in topics} | captured | dict(preferred)
    similar = difflib.get_close_matches(name, names, 1)
    advice = f"Did you mean {names[similar[0]]}?" if similar else "SHOW TABLES lists the tables."
    return f"{advice} {_EMPTY_TABLE_ADVICE}" if captured else advice


def _sql_name(schema: str, name: str) -> str:
    return f"{quoted(schema)}.{quoted(name)}"
