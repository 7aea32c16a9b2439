"""Finds the captured tables that a query names as `PREFIX.TABLE`."""

from __future__ import annotations

from moldau.client.net.broker_pool import BrokerPool
from moldau.client.views.captured_tables import TableDeclaration, by_sql_name, read_tables, topic_name
from moldau.sql.declarations.tokens import qualified_names
from moldau.sql.errors import QueryError
from moldau.sql.run import QueryRun
from moldau.sql.tables import quoted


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
        raise QueryError(
            f"Catalog Error: Table with name {schema}.{required} does not exist, or you may not see its topic. "
            "An empty table needs moldau.empty.topics.enabled=true in its connector"
        )
    return named
