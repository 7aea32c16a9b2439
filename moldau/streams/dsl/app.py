"""`App`: a stream program and its inputs."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from moldau.streams.dsl.async_steps import Lifespan
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.dsl.stream import SourceTable, Stream
from moldau.streams.dsl.table_lookups import GlobalTable, table_source
from moldau.streams.dsl.tables import read_table
from moldau.streams.dsl.topology import (
    AHEAD,
    HISTORY,
    HISTORY_ROWS,
    IDLE,
    JSON,
    SourceNode,
    Step,
    checked_format,
    checked_name,
)
from moldau.streams.dsl.values.schema import value_type
from moldau.streams.dsl.values.timestamps import check_timestamp
from moldau.streams.dsl.windows import milliseconds
from moldau.streams.errors import require_streams_extra
from moldau.streams.faust_apps.changelog import FaustChangelog

if TYPE_CHECKING:
    from moldau.streams.engine.engine import StreamEngine
    from moldau.streams.runtime.queries.peers import QueryPeers
    from moldau.streams.runtime.queries.table_views import TableView

DEFAULT_SERVERS = "localhost:9092"
ERRORS = ("stop", "skip")


class App:
    """A stream program. `name` is its consumer group id and the prefix of its internal topics.

    `settings`: Kafka client settings, and those of the schema registry. Command-line options override them.
    """

    def __init__(
        self, name: str, *, bootstrap_servers: str | None = None, settings: Mapping[str, str] | None = None
    ) -> None:
        self.name = checked_name(name, "an app")
        self.bootstrap_servers = bootstrap_servers
        self.settings = dict(settings or {})
        self._roots: list[Step] = []
        self._faust_changelogs: dict[str, FaustChangelog] = {}
        self._lifespans: list[Lifespan] = []
        self._tables: set[str] = set()
        self._engine: Callable[[], StreamEngine | None] = lambda: None
        self._peers: QueryPeers | None = None

    def stream(
        self,
        topic: str,
        *,
        value: Any = dict,
        format: str = JSON,
        timestamp: str | Callable[[Any], Any] | None = None,
        errors: str = "stop",
        dead_letters: str | None = None,
        partitioned_by_key: bool = False,
        idle: timedelta | None = IDLE,
        ahead: timedelta = AHEAD,
    ) -> Stream:
        """The records of a topic.

        `value`: the value type: a msgspec.Struct, dataclass, pydantic model or TypedDict, or dict, str, bytes, int,
        float. `format`: "json" (in which a str or bytes is written as it is), "msgpack", or with a schema registry
        "avro", "protobuf" or "json-schema".

        `timestamp`: the field with the event time, or a function of the value that returns it: epoch milliseconds, a
        datetime or ISO 8601 text. By default it is the record's timestamp.

        `errors`: a record that cannot be processed stops the program ("stop"), or is skipped and counted ("skip").
        `dead_letters`: a topic that receives such records unchanged, with the reason in their headers; the program
        then continues.

        `partitioned_by_key`: the topic is partitioned as by Kafka's Java clients, so a join on the key needs no
        repartitioning.

        `idle`: a partition without records for this long keeps no window open; None means never. `ahead`: windows drop
        a record whose time is further ahead of the clock.
        """
        found = value_type(value)
        if timestamp is not None:
            check_timestamp(timestamp, found)
        _check_errors(errors, dead_letters)
        times = None if idle is None else milliseconds(idle, "idle"), milliseconds(ahead, "ahead")
        source = SourceNode(
            checked_name(topic, "a topic"),
            timestamp,
            errors,
            dead_letters,
            partitioned_by_key,
            *times,
            checked_format(format),
        )
        root = Step(source, found, has_source_keys=True)
        self._roots.append(root)
        return Stream(root, self._register)

    def table(
        self,
        topic: str,
        *,
        value: Any = dict,
        format: str = JSON,
        timestamp: str | Callable[[Any], Any] | None = None,
        history: timedelta = HISTORY,
        history_rows: int = HISTORY_ROWS,
        partitioned_by_key: bool = False,
        name: str = "",
        errors: str = "stop",
        dead_letters: str | None = None,
    ) -> SourceTable:
        """A topic read as a table: the latest value per key. A null value deletes its key.

        `format` and `partitioned_by_key` are as for `stream`; with the latter, a join does not copy the table.

        A stream is joined with the row as of its record's time. `timestamp` is a row's time, as for `stream`. A row
        that was replaced is kept until the stream is `history` past that, but at most `history_rows` per partition.

        Unless only streams look it up, the program stores its rows as the table `name`, by default "TOPIC-table".
        With a `name` it always does. `errors` and `dead_letters` apply to that table, and are as for `stream`.
        """
        source = table_source(
            topic, value_type(value), format, timestamp, history, history_rows, partitioned_by_key=partitioned_by_key
        )
        _check_errors(errors, dead_letters)

        def read() -> Step:
            node = SourceNode(topic, None, errors, dead_letters, format=format)
            root, step = read_table(node, source.value, name, self._register)
            self._roots.append(root)
            return step

        stored = read() if name else None
        return SourceTable(source, lambda: stored or read(), self._register)

    def global_table(
        self,
        topic: str,
        *,
        value: Any = dict,
        format: str = JSON,
        timestamp: str | Callable[[Any], Any] | None = None,
        history: timedelta = HISTORY,
        history_rows: int = HISTORY_ROWS,
    ) -> GlobalTable:
        """A table of which every process has all rows, so that a join needs no repartitioning. See `table`."""
        source = table_source(topic, value_type(value), format, timestamp, history, history_rows, is_global=True)
        return GlobalTable(source)

    def faust_table(
        self, app_id: str, table: str, *, value: Any = dict, windowed: bool = False, **options: Any
    ) -> SourceTable:
        """The table `table` of the Faust app `app_id`, read from its changelog. `options` are those of `table`.

        `windowed`: it is a windowed table. Its key is then the array of Faust's key and the window's start in ms.
        """
        topic = f"{app_id}-{table}-changelog"
        self._faust_changelogs[topic] = FaustChangelog(windowed, value is str)
        # Faust partitions a changelog like the events that changed it, so a join must copy it.
        return self.table(topic, value=value, format=JSON, partitioned_by_key=False, **options)

    def lifespan(self, function: Callable[[], AsyncIterator[None]]) -> Callable[[], AsyncIterator[None]]:
        """Decorates an `async def` with one `yield`, which opens and closes what the `async def` functions share.

        It runs on their event loop: up to the `yield` before the first record, and the rest when the program stops.
        """
        if not inspect.isasyncgenfunction(function):
            raise TypeError(f"a lifespan must be an `async def` with one `yield`, not {function!r}")
        self._lifespans.append(asynccontextmanager(function))
        return function

    def plan(self) -> ExecutionPlan:
        """The execution plan."""
        if not self._roots:
            raise ValueError(f"{self.name} reads nothing: it needs app.stream(...)")
        plan = ExecutionPlan(self.name, self._roots)
        plan.faust_changelogs = self._faust_changelogs
        plan.lifespans = self._lifespans
        return plan

    def run(self, *, http: str | None = None, once: bool = False) -> None:
        """Run until SIGTERM or Ctrl-C, or with `once` to the end of the input. Call it from the main thread.

        `http`: the HOST:PORT for queries, "" for none; by default 127.0.0.1:8084, or a free port if that is in use.
        Raises TaskFailed, StateMismatch, MissingExtra, and errors of the cluster.
        """
        require_streams_extra()
        from moldau.client.config import Connection, from_java
        from moldau.streams.runtime.process import run

        connection = Connection.build(self.bootstrap_servers, DEFAULT_SERVERS, "", from_java(self.settings))
        run(self.plan(), self.attach, connection, http, once=once)

    def view(self, table: str, *, whole: bool = False) -> TableView:
        """The partitions of a table that this process computes. Query it from other threads while the program runs.

        With `whole`, it also has those of the other processes, and its methods may raise TableUnavailable.
        """
        if table not in self._tables:
            raise ValueError(f"{self.name} has no table {table!r}; it has {', '.join(sorted(self._tables)) or 'none'}")
        require_streams_extra()
        from moldau.streams.runtime.queries.table_views import TableView, WholeTableView

        if whole:
            return WholeTableView(lambda: self._engine(), table, lambda: self._peers)
        return TableView(lambda: self._engine(), table)

    @property
    def is_running(self) -> bool:
        """Whether this process has found or created the program's topics and started to process them."""
        return self._engine() is not None

    def attach(self, engine: Callable[[], StreamEngine | None], peers: QueryPeers | None = None) -> None:
        """For runners: make views read from `engine`."""
        self._engine, self._peers = engine, peers

    def _register(self, table: str) -> None:
        if table in self._tables:
            raise ValueError(f"{self.name} has two tables named {table!r}; table names must be unique")
        self._tables.add(table)


def _check_errors(errors: str, dead_letters: str | None) -> None:
    if errors not in ERRORS:
        raise ValueError(f"errors must be {' or '.join(map(repr, ERRORS))}, not {errors!r}")
    if dead_letters is not None:
        checked_name(dead_letters, "a topic")
