"""`App`: a stream program, and what it reads."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from moldau.streams.errors import need_engine
from moldau.streams.plan import Plan
from moldau.streams.schema import Kind, value_type
from moldau.streams.topology import AHEAD, IDLE, Source, Step, Stream, TableSource, _checked_name
from moldau.streams.windows import milliseconds

if TYPE_CHECKING:
    from moldau.streams.engine import Engine
    from moldau.streams.queries import TableView

DEFAULT_SERVERS = "localhost:9092"
ERRORS = ("stop", "skip")


class App:
    """A program over topics. `name` is that of its consumer group, and the first part of its own topics' names.

    `settings`: of the connection, with Kafka's names; a command line's options win over them.
    """

    def __init__(
        self, name: str, *, bootstrap_servers: str | None = None, settings: Mapping[str, str] | None = None
    ) -> None:
        self.name = _checked_name(name, "an app")
        self.bootstrap_servers = bootstrap_servers
        self.settings = dict(settings or {})
        self._roots: list[Step] = []
        self._tables: set[str] = set()
        self._engine: Callable[[], Engine | None] = lambda: None

    def stream(
        self,
        topic: str,
        *,
        value: Any,
        timestamp: str | None = None,
        errors: str = "stop",
        dead_letters: str | None = None,
        partitioned_by_key: bool = False,
        idle: timedelta | None = IDLE,
        ahead: timedelta = AHEAD,
    ) -> Stream:
        """The records of a topic.

        `value`: their type, a msgspec.Struct for JSON, or str, bytes, int, float. `timestamp`: the field with their
        time in milliseconds since 1970; without it, the record's own. `errors`: a record that cannot be processed stops
        the program ("stop"), or is passed over and counted ("skip"). `dead_letters`: a topic that gets such records as
        they are, with the reason in their headers; then the program goes on.

        `partitioned_by_key`: each record is in the partition that Kafka's Java clients choose for its key. Then a join
        by that key need not move it.

        `idle`: a partition that brings nothing for so long holds no window open; None means never. `ahead`: windows
        leave out a record that is further ahead of the clock.
        """
        found = value_type(value)
        if timestamp is not None and not (found.is_struct and found.schema.get(timestamp) is Kind.INT):
            raise ValueError(f"timestamp={timestamp!r} has to be a field of {value.__name__} that is an int")
        if errors not in ERRORS:
            raise ValueError(f"errors is {' or '.join(map(repr, ERRORS))}, not {errors!r}")
        if dead_letters is not None:
            _checked_name(dead_letters, "a topic")
        times = None if idle is None else milliseconds(idle, "idle"), milliseconds(ahead, "ahead")
        source = Source(_checked_name(topic, "a topic"), timestamp, errors, dead_letters, partitioned_by_key, *times)
        root = Step(source, found)
        self._roots.append(root)
        return Stream(root, self._register)

    def table(self, topic: str, *, value: Any, partitioned_by_key: bool = False) -> TableSource:
        """A topic whose last value for each key holds, to be joined. A null value deletes its key.

        `partitioned_by_key` as for `stream`: a join need not copy the table.
        """
        return TableSource(_checked_name(topic, "a topic"), value_type(value), partitioned_by_key)

    def plan(self) -> Plan:
        """What the program does, for whoever runs it."""
        if not self._roots:
            raise ValueError(f"{self.name} reads nothing: it needs app.stream(...)")
        return Plan(self.name, self._roots)

    def run(self, *, http: str | None = None, once: bool = False) -> None:
        """Run until SIGTERM or Ctrl-C, or with `once` until everything was read that is there; for the main thread.

        `http`: HOST:PORT where queries are answered, "" for nowhere; without it 127.0.0.1:8084, or any port where that
        is taken. Raises TaskFailed, StateMismatch, MissingExtra, and what the cluster refuses.
        """
        need_engine()
        from moldau.client.config import Connection, from_java
        from moldau.streams.running import run

        run(
            self,
            Connection.build(self.bootstrap_servers, DEFAULT_SERVERS, "", from_java(self.settings)),
            http,
            once=once,
        )

    def view(self, table: str) -> TableView:
        """The rows of a table, as far as this process computes them. For other threads, while the program runs."""
        if table not in self._tables:
            raise ValueError(f"{self.name} has no table {table!r}; it has {', '.join(sorted(self._tables)) or 'none'}")
        need_engine()
        from moldau.streams.queries import TableView

        return TableView(lambda: self._engine(), table)

    def attach(self, engine: Callable[[], Engine | None]) -> None:
        """For whoever runs the program: views ask `engine`."""
        self._engine = engine

    def _register(self, table: str) -> None:
        if table in self._tables:
            raise ValueError(f"{self.name} has two tables named {table!r}; each needs a name of its own")
        self._tables.add(table)
