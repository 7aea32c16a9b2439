"""Opens a topic as a table. A view's topic gets the declared columns, and any other topic gets inferred columns.

A captured table also has a second name, `PREFIX.TABLE`, which gives its current rows.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING

from msgspec.structs import replace

from moldau.client.admin.metadata import all_topics
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.views.captured_tables import MASKED, TableDeclaration, by_sql_name, read_tables
from moldau.client.views.declaration import ViewDeclaration
from moldau.client.views.feed_watch import FeedWatch
from moldau.client.views.store import read_declarations
from moldau.core.base.ids import uuid_text
from moldau.sql.captured.names import named_tables
from moldau.sql.errors import QueryError
from moldau.sql.run import QueryRun
from moldau.sql.tables import ScannedTable
from moldau.sql.topics.decoding import RecordMask
from moldau.sql.topics.latest import latest_table
from moldau.sql.topics.table import Reading, topic_table

if TYPE_CHECKING:
    from moldau.sql.views.cache import ViewCache


class TopicTables:
    """Opens the topics of one database. With `is_strict`, a record that does not fit its view fails the query."""

    def __init__(
        self,
        connection: Connection,
        mask_of: Callable[[str], RecordMask | None],
        *,
        is_strict: bool,
        feeds_dir: str = "",
    ) -> None:
        self._connection = connection
        self._mask_of = mask_of
        self._is_strict = is_strict
        self._feeds = FeedWatch(connection, feeds_dir)

    def open(self, reading: Reading, run: QueryRun, topic: str) -> ScannedTable:
        """Return a topic's table. Warn if the topic belongs to a view that is not kept up to date."""
        mask = self._mask_of(topic)
        view = read_declarations(run.topic(topic).connection, [topic]).get(topic)
        if view is None:
            return (
                latest_table(run, topic, mask) if reading is Reading.LATEST else topic_table(run, topic, mask, reading)
            )
        if view.moved_to:
            run.warn(f"{topic} is no longer updated, because the view has a new topic: query {view.moved_to} instead")
        elif not view.program:
            run.warn(f"{topic} is no longer updated, because the view was removed or its program was reset")
        else:
            for problem in self._feeds.problems(view):
                run.warn(f"{topic} may be out of date, because {problem}; see `moldau status`")
        from moldau.sql.views.tables import view_table  # slow to import

        return view_table(run, view, mask, reading, self._cache, is_strict=self._is_strict)

    def open_schema(self, run: QueryRun, schema: str, required: str) -> dict[str, ScannedTable]:
        """Return the captured tables of a `topic.prefix` that the query names. See `named_tables`."""
        tables = named_tables(run, schema, required)
        return {name: self._open_captured(run, table) for name, table in tables.items()}

    def _open_captured(self, run: QueryRun, table: TableDeclaration) -> ScannedTable:
        from moldau.sql.captured.tables import CapturedTable  # slow to import

        for problem in self._feeds.problems_of_topic(uuid_text(run.topic(table.topic).snapshot.topic_id)):
            run.warn(f"{table.prefix}.{table.table} may be out of date, because {problem}; see `moldau status`")
        return CapturedTable(run, table, self._mask_of(table.topic), self._cache, is_strict=self._is_strict).open()

    def captured_tables(self) -> dict[tuple[str, str], TableDeclaration]:
        """Return the valid declarations by schema and name, with the column types that queries get."""
        with BrokerPool(self._connection) as brokers:
            declared = read_tables(brokers, all_topics(brokers))
        tables = {}
        for name, table in by_sql_name(declared.values()).items():
            from moldau.sql.captured.columns import TableColumns  # slow to import

            with suppress(QueryError):
                columns = TableColumns(table, self._mask_of(table.topic))
                types = {column: str(kind) for column, kind in columns.types.items()}
                source_types = table.source_types | dict.fromkeys(columns.masked, MASKED)
                tables[name] = replace(table, columns=types, source_types=source_types)
        return tables

    @cached_property
    def _cache(self) -> ViewCache:
        from moldau.sql.views.cache import ViewCache  # slow to import

        return ViewCache()

    def views(self) -> dict[str, ViewDeclaration]:
        """Return the valid declarations by topic, with the column types that queries get."""
        from moldau.sql.views.column_types import column_types  # slow to import

        views = {}
        for topic, view in read_declarations(self._connection).items():
            with suppress(QueryError):
                types = column_types(view, self._mask_of(topic))
                views[topic] = replace(view, columns={name: str(kind) for name, kind in types.items()})
        return views
