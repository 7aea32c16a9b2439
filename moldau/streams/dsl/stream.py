"""Defines `Stream`, `Grouped` and `Table`, whose methods build a program's topology without running it.

    app.stream(...) -> Stream -> group_by -> Grouped -> window -> Grouped -> aggregate -> Table

Fields, types and names are checked here, before the program runs. Does not import polars.
"""

from __future__ import annotations

import typing
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import cached_property
from typing import Any, Unpack

import msgspec

from moldau.serialization.structs import shapes
from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.asof_joins import ASOF_HISTORY, add_asof_join
from moldau.streams.dsl.async_batches import BATCH_SIZE, BATCH_WAIT, batch_node, without_exceptions
from moldau.streams.dsl.async_steps import AsyncOptions, StepKind, add_async_step, async_node, is_async
from moldau.streams.dsl.current_joins import add_current_join
from moldau.streams.dsl.final_results import aggregation_input
from moldau.streams.dsl.join_kinds import join_steps, join_topic
from moldau.streams.dsl.keyed_rows import add_keyed_rows
from moldau.streams.dsl.materialized import MaterializedNode, RecentResultsNode, add_materialized, add_recent_results
from moldau.streams.dsl.merging import add_deduplication, add_merge
from moldau.streams.dsl.over.functions import WindowFunction
from moldau.streams.dsl.over.step import GroupBy, OrderBy, OverOptions, add_over
from moldau.streams.dsl.processors import Context, add_processor
from moldau.streams.dsl.regrouping import exploder
from moldau.streams.dsl.sinks import add_sink, created_topic
from moldau.streams.dsl.stateless import (
    Selector,
    StreamRecord,
    add_branches,
    add_key,
    add_peek,
    add_record_map,
    add_select,
)
from moldau.streams.dsl.stream_joins import JoinKey, JoinOptions, NotGiven
from moldau.streams.dsl.table_lookups import GlobalTable
from moldau.streams.dsl.time_rules import DEFAULT_GRACE, DEFAULT_REVISE_BYTES, DEFAULT_REVISE_FOR, Timing
from moldau.streams.dsl.topology import (
    JSON,
    KEY_FIELD,
    REDUCED,
    TOTAL,
    WINDOW_END,
    WINDOW_START,
    AggregationNode,
    FilterNode,
    Grouping,
    MapNode,
    SinkNode,
    Step,
    TableSource,
    TopologyNode,
    checked_name,
    function_name,
)
from moldau.streams.dsl.values.expression_types import inferred
from moldau.streams.dsl.values.expressions import Expr, as_expr, lit
from moldau.streams.dsl.values.schema import FieldType, ValueType, column_name, type_of, value_type
from moldau.streams.dsl.values.value_classes import is_array_type
from moldau.streams.dsl.view_outputs import as_view
from moldau.streams.dsl.windowing import late_step, split_options, window_step, with_options
from moldau.streams.dsl.windows import ON_CLOSE, ON_RECORD, Tumbling, Window, early_interval, milliseconds, timed
from moldau.worker.class_fields import resolved
from moldau.worker.function_types import return_annotation
from moldau.worker.user_code import require_sync


class Stream:
    """A stream of records, each with a key, a value, a timestamp and headers.

    Do not create it directly: use `App.stream`. A method adds a step to the program and leaves this stream unchanged,
    so several steps can read the same stream. Field names and types are checked when a step is added. If one of your
    functions raises an exception later, the `errors` and `dead_letters` arguments of `App.stream` decide what happens
    to the record.
    """

    def __init__(self, step: Step, register: Callable[[str], None]) -> None:
        self._step = step
        self._register = register

    def filter(self, predicate: Expr | Callable[[Any], object], **options: Unpack[AsyncOptions]) -> Stream:
        """Keep only the records that match a condition.

        Args:
            predicate: A boolean expression, or a function of the value. The function may be an `async def`. A record is
                dropped if the result is false or null.
            **options: Options for an `async def` function only. `concurrency` (default 32) limits the calls that run at
                once in a process. `timeout` (default 30 seconds) is a `timedelta` that limits one attempt. `retries`
                (default 0) is the number of further attempts after a failure. `name` names the step's internal topics.

        Returns:
            The stream of matching records.

        Raises:
            ValueError: A field does not exist.
            TypeError: The expression is not boolean or does not fit the types of its fields, or options are given for a
                function that is not async.

        Example:
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> orders.filter(col("cents") > 500).to("large")
            >>> driver = TestDriver(app)
            >>> for order in Order("ann", 250), Order("bob", 900), Order("ann", 50):
            ...     driver.send("orders", order)
            >>> [record.json() for record in driver.read("large")]
            [{'customer': 'bob', 'cents': 900}]
        """
        if is_async(predicate, options) and callable(predicate):
            return self._async("filter", predicate, self._step.value, options)
        if isinstance(predicate, Expr):
            predicate = inferred(predicate, self._step.value.schema, "bool")
            if type_of(predicate, self._step.value.schema) is not FieldType.BOOL:
                raise TypeError(f"a filter needs a condition, but {predicate!r} is not boolean")
        elif not callable(predicate):
            raise TypeError(f"a filter takes an expression or a function, not {predicate!r}")
        return self._then(FilterNode(predicate), self._step.value)

    def map(self, function: Callable[[Any], Any], *, value: Any = None, **options: Unpack[AsyncOptions]) -> Stream:
        """Replace each value with the result of a function.

        Args:
            function: A function that takes a value and returns the new one. It may be an `async def`, and it may modify
                its argument.
            value: The type of the new values. The default is the function's return annotation.
            **options: Options for an `async def` function only. `concurrency` (default 32) limits the calls that run at
                once in a process. `timeout` (default 30 seconds) is a `timedelta` that limits one attempt. `retries`
                (default 0) is the number of further attempts after a failure. `name` names the step's internal topics.

        Returns:
            The stream of new values, with the same keys, timestamps and headers.

        Raises:
            TypeError: The result type is unknown or not supported, or options are given for a function that is not
                async.

        Example:
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> def receipt(order: Order) -> str:
            ...     return f"{order.customer} paid {order.cents / 100:.2f}"
            >>> orders.map(receipt).to("receipts")
            >>> driver = TestDriver(app)
            >>> driver.send("orders", Order("ann", 250))
            >>> driver.read("receipts")[0].value
            b'ann paid 2.50'
        """
        if is_async(function, options):
            return self._async("map", function, _result_type(function, value, many=False), options)
        return self._then(MapNode(function, many=False), _result_type(function, value, many=False))

    def map_batches(
        self,
        function: Callable[[list[Any]], Any],
        *,
        value: Any = None,
        size: int = BATCH_SIZE,
        within: timedelta = BATCH_WAIT,
        rate_limit: float | None = None,
        **options: Unpack[AsyncOptions],
    ) -> Stream:
        """Replace each value with the result of an async function that takes many values at once.

        If a call raises, the batch is split until the failing records are found. Only these records fail.

        Args:
            function: An `async def` that takes a list of values, and returns a list or a NumPy array with one result
                for each, in the same order. An exception in that list fails only its own record.
            value: The type of the new values. The default is the item type of the function's return annotation.
            size: The maximum number of values in one call.
            within: How long a batch that is not full waits for more records.
            rate_limit: The maximum number of calls per second in a process, including retries. It may be a fraction.
            **options: `concurrency` (default 4) limits the calls that run at once in a process. `timeout` (default 30
                seconds) is a `timedelta` that limits one attempt. `retries` (default 0) is the number of further
                attempts after a failure. `name` names the step's internal topics.

        Returns:
            The stream of new values, in the order of their records, with the same keys, timestamps and headers.

        Raises:
            TypeError: The function is not async, or the result type is unknown or not supported.
            ValueError: A limit is not positive.

        Example:
            >>> app = App("search")
            >>> async def lengths(texts: list[str]) -> list[int]:
            ...     return [len(text) for text in texts]
            >>> app.stream("texts", value=str).map_batches(lengths, size=64, rate_limit=10).to("lengths")
            >>> driver = TestDriver(app)
            >>> driver.send("texts", "river")
            >>> driver.read("lengths")[0].json()
            5
        """
        node = batch_node(self._step, function, size, within, rate_limit, options, self._register)
        result = _result_type(function, value, many=True)
        return Stream(add_async_step(self._step, node, result), self._register)

    def flat_map(self, function: Callable[[Any], Any], *, value: Any = None, **options: Unpack[AsyncOptions]) -> Stream:
        """Replace each value with any number of values that a function returns.

        Args:
            function: A function that takes a value and returns or yields the new ones. It may be an `async def`.
            value: The type of one new value. By default, it is taken from a return annotation such as `list[str]`.
            **options: Options for an `async def` function only. `concurrency` (default 32) limits the calls that run at
                once in a process. `timeout` (default 30 seconds) is a `timedelta` that limits one attempt. `retries`
                (default 0) is the number of further attempts after a failure. `name` names the step's internal topics.

        Returns:
            The stream of new values. Each has the key, timestamp and headers of the record that it came from.

        Raises:
            TypeError: The result type is unknown or not supported, or options are given for a function that is not
                async.

        Example:
            >>> app = App("words")
            >>> app.stream("lines", value=str).flat_map(lambda line: line.split(), value=str).to("words")
            >>> driver = TestDriver(app)
            >>> driver.send("lines", "to be")
            >>> [record.value for record in driver.read("words")]
            [b'to', b'be']
        """
        if is_async(function, options):
            return self._async("flat_map", function, _result_type(function, value, many=True), options)
        return self._then(MapNode(function, many=True), _result_type(function, value, many=True))

    def map_record(self, function: Callable[[StreamRecord[Any]], Any], *, value: Any = None) -> Stream:
        """Replace each record, including its key, timestamp and headers, with the result of a function.

        Do not change a timestamp if a stateful step follows. The record would fail, because watermarks come from the
        source's timestamps. A value of None is written as a tombstone if `to` follows directly; other steps drop such a
        record.

        Args:
            function: A synchronous function that takes a `StreamRecord`, and returns a `StreamRecord` or a list of
                them.
            value: The type of the new values. The default is `X` if the return annotation is `StreamRecord[X]` or a
                list of it, and otherwise the type of the old values.

        Returns:
            The stream of new records.

        Raises:
            TypeError: `function` is not a synchronous function.

        Example:
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> def stamp(record):
            ...     record.key = record.value.customer
            ...     record.set_header("checked-by", "billing")
            ...     return record
            >>> orders.map_record(stamp).to("checked")
            >>> driver = TestDriver(app)
            >>> driver.send("orders", Order("ann", 250))
            >>> [(record.key, list(record.headers)) for record in driver.read("checked")]
            [(b'ann', [('checked-by', b'billing')])]
        """
        return Stream(add_record_map(self._step, function, value), self._register)

    def select(self, /, *fields: str, **expressions: object) -> Stream:
        """Replace each value with one that has only the given fields.

        Args:
            *fields: The names of the fields to keep. A nested field "a.b" is named "b" in the result.
            **expressions: New fields by name. Each is an expression, the name of a field, or a constant. Write a
                constant string as `lit("text")`.

        Returns:
            The stream of new values, which are instances of a generated `msgspec.Struct`.

        Raises:
            ValueError: No field is given, a field does not exist, or two fields have the same name.
            TypeError: An expression does not fit the types of its fields.

        Example:
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> orders.select("customer", euros=col("cents") / 100).to("amounts")
            >>> driver = TestDriver(app)
            >>> driver.send("orders", Order("ann", 250))
            >>> driver.read("amounts")[0].json()
            {'customer': 'ann', 'euros': 2.5}
        """
        return Stream(add_select(self._step, fields, expressions, keeps_others=False), self._register)

    def with_columns(self, /, **expressions: object) -> Stream:
        """Add fields to each value, or replace existing ones.

        Args:
            **expressions: The fields by name, as for `select`.

        Returns:
            The stream of extended values. A plain dict keeps all its other fields, and a class keeps its
            declared fields.

        Raises:
            ValueError: A field does not exist.
            TypeError: An expression does not fit the types of its fields.

        Example:
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> orders.with_columns(currency=lit("EUR")).to("priced")
            >>> driver = TestDriver(app)
            >>> driver.send("orders", Order("ann", 250))
            >>> driver.read("priced")[0].json()
            {'customer': 'ann', 'cents': 250, 'currency': 'EUR'}
        """
        return Stream(add_select(self._step, (), expressions, keeps_others=True), self._register)

    def with_key(self, key: str | list[Any] | Selector | None) -> Stream:
        """Replace the key of each record.

        Strings, dates, times, decimals and UUIDs are written as UTF-8 text, bytes as they are, and other keys as JSON.

        If the input is a table, the result is a table too. When the last row with a key is gone, an output topic gets a
        tombstone for that key. If rows share a key, `group_by` sees them all, but joins and queries see only one. This
        is logged and counted as `duplicate-key`.

        Args:
            key: The name of a field, an expression, or a synchronous function of the value. A list of fields gives the
                same key as `group_by(*fields).with_nulls()`, which is never null. In the list, `col(NAME, TYPE)` names
                a dict's field that is not a string. None removes the key. An output topic then gets a retraction before
                each corrected result.

        Returns:
            The stream with the new keys. A later `group_by_key` or join repartitions it.

        Raises:
            ValueError: A field does not exist.
            TypeError: An expression does not fit the types of its fields.

        Example:
            >>> app = App("shop")
            >>> app.stream("orders", value=Order).with_key("customer").to("by-customer")
            >>> driver = TestDriver(app)
            >>> driver.send("orders", Order("ann", 250))
            >>> driver.read("by-customer")[0].key
            b'ann'
        """
        return Stream(add_key(self._step, key), self._register)

    def branch(self, *conditions: Selector) -> list[Stream]:
        """Split the stream, sending each record to the first branch whose condition it matches.

        Args:
            *conditions: Boolean expressions, or synchronous functions of the value.

        Returns:
            One stream for each condition, and a last one for the records that match none.

        Raises:
            ValueError: No condition is given, or a field does not exist.
            TypeError: A condition is neither a boolean expression nor a synchronous function.

        Example:
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> large, small = orders.branch(col("cents") > 500)
            >>> large.to("large")
            >>> small.to("small")
            >>> driver = TestDriver(app)
            >>> for order in Order("ann", 250), Order("bob", 900), Order("ann", 50):
            ...     driver.send("orders", order)
            >>> len(driver.read("large")), len(driver.read("small"))
            (1, 2)
        """
        return [Stream(step, self._register) for step in add_branches(self._step, conditions)]

    def peek(self, function: Callable[[Any], object]) -> Stream:
        """Call a function with each value for its side effect, and pass the records on.

        Args:
            function: A synchronous function of the value. Its result is ignored. After a failure or a restart, it may
                be called again with the same value.

        Returns:
            A stream with the same records.

        Raises:
            TypeError: `function` is not a synchronous function.

        Example:
            >>> app = App("shop")
            >>> app.stream("orders", value=Order).peek(print).to("copies")
            >>> TestDriver(app).send("orders", Order("ann", 250))
            Order(customer='ann', cents=250)
        """
        return Stream(add_peek(self._step, function, call="peek"), self._register)

    def foreach(self, function: Callable[[Any], object]) -> None:
        """Call a function with each value for its side effect, as the last step of a stream.

        Args:
            function: A synchronous function of the value. Its result is ignored. After a failure or a restart, it may
                be called again with the same value.

        Raises:
            TypeError: `function` is not a synchronous function.
        """
        add_peek(self._step, function, call="foreach")

    def explode(self, field: str) -> Stream:
        """Replace each record with one record for each item of a list field.

        Args:
            field: The name of the list field, such as a column that `top` or `collect` computes.

        Returns:
            A stream whose values are the items, with the key of the record that they came from. Null items are skipped.

        Raises:
            ValueError: The field does not exist.
            TypeError: The field is not a list.
        """
        items, value = exploder(self._step.value, field)
        return self._then(MapNode(items, many=True, is_builtin=True), value)

    def as_table(self, name: str) -> Table:
        """Store a filtered, mapped or re-keyed table under a name, so that it can be queried.

        Args:
            name: The name of the table. It identifies the stored state.

        Returns:
            A table with one row for each key. See `with_key` for rows that share a key.

        Raises:
            ValueError: The name is invalid or taken, or the records do not come from a table without windows.

        Example:
            >>> app = App("shop")
            >>> large = app.table("orders", value=Order).filter(col("cents") > 500).as_table("large")
            >>> driver = TestDriver(app)
            >>> driver.send("orders", Order("ann", 250), key="1")
            >>> driver.send("orders", Order("bob", 900), key="2")
            >>> app.view("large").rows()
            [{'_key': '2', 'customer': 'bob', 'cents': 900}]
        """
        if not (self._step.is_table or self._step.follows_table):
            raise ValueError(
                "as_table needs the rows of a table without windows: read the topic with app.table(...), "
                "or compute a table with group_by(...).aggregate(...)"
            )
        return Table(add_keyed_rows(self._step, checked_name(name, "a table"), self._register), self._register)

    def materialize(self, name: str, *, key: str | list[str] | None = None) -> Table:
        """Store the current results as a table, for example those of an outer join of streams.

        Rows are stored until they are retracted. An output topic of the table gets tombstones instead of retractions.

        Args:
            name: The name of the table. It identifies the stored state.
            key: The fields that uniquely identify a current result. They may be null. If results share a key, the
                table shows the newest. By default, a row's key is a hash of its fields and a number, so that equal
                results are separate rows.

        Returns:
            The table.

        Raises:
            ValueError: The name is invalid or taken, or a field does not exist.
            TypeError: A key field has a type that expressions cannot use. Without `key`, this applies to every field.

        Example:
            >>> app = App("shop")
            >>> buyers = app.table("orders", value=Order).select("customer").materialize("buyers")
            >>> driver = TestDriver(app)
            >>> driver.send("orders", Order("ann", 250), key="1")
            >>> driver.send("orders", Order("ann", 50), key="2")
            >>> app.view("buyers").rows()
            [{'customer': 'ann'}, {'customer': 'ann'}]
        """
        key = [key] if isinstance(key, str) else key
        source = self._step if key is None else add_key(self._step, list(key))
        shown = tuple(key) if key and source.value.schema.keys() >= set(key) else ()
        node = MaterializedNode(name, key is not None, shown)
        return Table(add_materialized(source, node, self._register), self._register)

    def keep_recent(
        self, name: str, keep: timedelta, *, key: Sequence[str] = (), window: timedelta | None = None
    ) -> None:
        """Keep the recent records for queries, such as the results of windows after a filter or a join.

        With `window`, the records are partitioned by `key` or by their content, and a query reads all records of one
        window. Without `window`, the records are stored in one partition, and a query reads them all. Retracted records
        are not shown.

        Args:
            name: The name under which the records are stored and queried.
            keep: How long a record is kept, measured back from the newest record's timestamp.
            key: The fields that identify a row in queries, apart from its window.
            window: The window size, if the records are results of tumbling or hopping windows. Queries then select a
                window.

        Raises:
            ValueError: The name is invalid or taken, or a field does not exist.
            TypeError: Expressions cannot use one of the fields, or a duration is not a `timedelta`.

        Example:
            >>> app = App("shop")
            >>> app.stream("orders", value=Order).keep_recent("recent", timedelta(minutes=1))
            >>> driver = TestDriver(app, now_ms=0)
            >>> driver.send("orders", Order("ann", 250), at=0)
            >>> driver.send("orders", Order("bob", 900), at=90_000)
            >>> app.view("recent").rows()
            [{'customer': 'bob', 'cents': 900}]
        """
        window_ms = None if window is None else milliseconds(window, "window")
        key = [key] if isinstance(key, str) else key
        node = RecentResultsNode(name, self._step.value, tuple(key), milliseconds(keep, "keep"), window_ms)
        add_recent_results(self._step, node, self._register)

    def group_by(self, /, *fields: str, **named: str | Expr) -> Grouped:
        """Group the records by fields or expressions, for an aggregation or a processor.

        A record with a null group value is dropped and counted. `Grouped.with_nulls` keeps such records.

        Args:
            *fields: The names of the fields to group by. They become fields of an aggregation's results.
            **named: Further fields or expressions to group by, each under the name that it has in the results.

        Returns:
            The grouped records. See `Grouped.aggregate` for an example.

        Raises:
            ValueError: No field is given, or a field does not exist.
            TypeError: An expression does not fit the types of its fields.
        """
        keys = {**{column_name(name, self._step.value): name for name in fields}, **named}
        by = {name: inferred(as_expr(key), self._step.value.schema) for name, key in keys.items()}
        if not by:
            raise ValueError("group_by needs a field; group_by_key() groups by key, and group_all() has one group")
        kinds = {name: type_of(expr, self._step.value.schema) for name, expr in by.items()}
        return Grouped(self._step, self._register, Grouping(by, kinds, window=None, timing=Timing()))

    def group_all(self, *, initial_row: bool = False) -> Grouped:
        """Put all records into one group.

        Without windows, the aggregation keeps its result row even if all input rows are deleted. Its counts are then 0.

        Args:
            initial_row: Whether `Grouped.aggregate` has a result row even before the first record, as in SQL. It cannot
                be combined with windows, `ttl` or `reduce`.

        Returns:
            The grouped records. The group's key, and the field `group` of an aggregation's results, is "all".
        """
        group = self.group_by(group=lit(TOTAL))._group
        return Grouped(self._step, self._register, replace(group, has_initial_row=initial_row))

    def group_by_key(self) -> Grouped:
        """Group the records by their key, which must be a UTF-8 string.

        A plain aggregation over unchanged keys needs no repartitioning. It then relies on the input topic's
        partitioning, so the program stops if that topic gains partitions.

        Returns:
            The grouped records.
        """
        group = Grouping(
            by={}, kinds={KEY_FIELD: FieldType.STR}, window=None, timing=Timing(), is_keyed=self._step.is_keyed
        )
        return Grouped(self._step, self._register, group)

    def join(
        self,
        table: Stream | GlobalTable,
        on: JoinKey = None,
        *,
        right_on: JoinKey = None,
        how: str = "inner",
        prefix: str = "",
        name: str = "",
        within: timedelta | tuple[timedelta, timedelta] | None = None,
        window: Tumbling | None = None,
        ttl: timedelta | NotGiven | None = NotGiven.NOT_GIVEN,
        grace: timedelta | None = None,
        revise_for: timedelta = DEFAULT_REVISE_FOR,
        revise_bytes: int = DEFAULT_REVISE_BYTES,
        history: timedelta | None = None,
        history_rows: int | None = None,
        where: Expr | None = None,
        timestamp: str = "later",
        as_of: str | Expr | None = None,
    ) -> Stream:
        """Join the records with the rows of a table, or with the records of another stream.

        A stream and a table: each record gets the table's row as of the record's time. The table's key is compared with
        `on`.

        Two streams: records are paired if their keys are equal and their times are close. Exactly one of `within`,
        `window` and `ttl` must say how close. The results of two windowed aggregations also join as streams.

        Two tables without windows: the result is a table that follows the changes of both. They are joined by key, or,
        with `on`, by a foreign key in this table's rows. A global table is then read like any other table.

        Args:
            table: The right side: a stream, a table or a global table.
            on: This side's join key: a field, an expression, or a list of them. The default is the record key.
            right_on: For two streams, the right side's join key. The default is `on`.
            how: "inner" keeps only matches. "left" also keeps this side's records without a match, with nulls for the
                other side. Two streams, and two tables that are joined by key, also support "right" and "outer". For
                two streams, "semi" keeps this side's values that have a match, and "anti" those that have none.
            prefix: Text that is prepended to the names of the right side's fields. It is needed if both sides have a
                field with the same name.
            name: The name of the join's stored state and internal topics. The default is derived from the inputs, so
                give a name if you may reorder joins later.
            within: For two streams, the most that the times of a pair may differ. With `(before, after)`, the right
                record may be that much earlier or later than the left one.
            window: For two streams, a `tumbling` window that both records must be in.
            ttl: For two streams, the most that the times of a pair may differ, or None to keep all records forever.
                Unlike with `within`, an outer join emits a record without a partner at once, and retracts that result
                if a partner arrives.
            grace: For two streams, how long a record without a partner waits for one that is out of order. The default
                is `moldau.grace.ms`. With `moldau.late.records=drop`, later records are dropped, and the default is at
                least `within` (the larger of two values) or `ttl`.
            revise_for: For two streams, how long a late record still finds its partners, as for `Grouped.window`.
            revise_bytes: The maximum total size of the records that `revise_for` keeps, per partition.
            history: For a table that this program computes, how long a replaced row is kept. The default is the longest
                `history` of its source tables, or 24 hours. For a topic's table, pass it to `App.table` instead.
            history_rows: For a computed table, the maximum number of replaced rows in each partition. The default is
                the largest `history_rows` of its source tables, or 1,000,000.
            where: For two streams, a further condition on the fields of a pair. Unlike a later `filter`, it also
                decides which records count as having no match.
            timestamp: For two streams, which record's timestamp the result gets: "left", "right" or "later".
            as_of: For a stream and a topic's table, the time at which to look up the row: a field or an expression with
                a datetime or epoch milliseconds. A time before the key's first row finds no match. A row counts as late
                if it arrives after a lookup that needed it. `grace` is how long records wait for such rows, by default
                zero.

        Returns:
            A stream, or for two tables a `Table`, whose values have the fields of both sides. The key is the join key,
            except that a join with a global table or by foreign key keeps this side's key.

        Raises:
            ValueError: An argument does not apply to this kind of join, two streams do not have exactly one of
                `within`, `window` and `ttl`, a field does not exist, or both sides have a field with the same name.
            TypeError: `table` is not a stream or a table, or the types of the keys cannot be joined.

        Example:
            Add each customer's country to their orders:

            >>> class Customer(msgspec.Struct):
            ...     country: str
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> orders.join(app.table("customers", value=Customer), on="customer").to("located")
            >>> driver = TestDriver(app)
            >>> driver.send("customers", Customer("CZ"), key="ann")
            >>> driver.send("orders", Order("ann", 250))
            >>> driver.read("located")[0].json()
            {'customer': 'ann', 'cents': 250, 'country': 'CZ'}

            Pair orders with the payments that follow within an hour:

            >>> class Payment(msgspec.Struct):
            ...     payer: str
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> payments = app.stream("payments", value=Payment)
            >>> next_hour = (timedelta(0), timedelta(hours=1))
            >>> orders.join(payments, on="customer", right_on="payer", within=next_hour).to("paid")
            >>> driver = TestDriver(app)
            >>> driver.send("orders", Order("ann", 250))
            >>> driver.advance(timedelta(minutes=5))
            >>> driver.send("payments", Payment("ann"))
            >>> driver.read("paid")[0].json()
            {'customer': 'ann', 'cents': 250, 'payer': 'ann'}
        """
        options = JoinOptions(
            on=on,
            right_on=right_on,
            how=how,
            prefix=prefix,
            name=name,
            within=within,
            window=window,
            ttl=ttl,
            grace=grace,
            revise_for=revise_for,
            revise_bytes=revise_bytes,
            history=(history, history_rows),
            where=where,
            timestamp=timestamp,
            as_of=as_of,
        )
        if isinstance(table, GlobalTable):
            step = join_topic(self._step, table.source, table.read, options, self._register)
        elif isinstance(table, SourceTable):
            step = join_topic(self._step, table.source, lambda: table._step, options, self._register)
        elif isinstance(table, Stream):
            step = join_steps(self._step, table._step, options, self._register)
        else:
            raise TypeError(f"join takes a stream or a table, not {table!r}")
        return (Table if step.is_table else Stream)(step, self._register)

    def join_current(
        self,
        other: Stream,
        on: JoinKey = None,
        *,
        right_on: JoinKey = None,
        how: str = "inner",
        where: Expr | None = None,
        prefix: str = "",
        name: str = "",
    ) -> Stream:
        """Join the current rows of two streams or tables on any fields, and update the results when either changes.

        A row is stored until it is retracted, so the records of a stream are stored forever.

        Args:
            other: The right side: a stream or a table.
            on: This side's join key: a field, an expression, or a list of them. The default is the record key.
                `lit(0)` pairs all rows, in one partition.
            right_on: The right side's join key. The default is `on`.
            how: "inner", "left", "right", "outer", "semi" or "anti", as for `join`.
            where: A further condition on the fields of a pair.
            prefix: Text that is prepended to the names of the right side's fields.
            name: The name of the join's stored state and internal topics. The default is derived from the inputs.

        Returns:
            The stream of results and their retractions, keyed by the join key. It has no event time.

        Raises:
            ValueError: `how` is unknown, a field does not exist, or both sides have a field with the same name.
            TypeError: `other` is not a stream or a table, the keys cannot be equal, or `where` is not a condition.

        Example:
            >>> app = App("shop")
            >>> orders = app.table("orders", value=Order)
            >>> allowed = orders.join_current(app.table("blocked"), on="customer", how="anti")
            >>> allowed.group_by("customer").aggregate("allowed", n=count()).to("allowed")
            >>> driver = TestDriver(app)
            >>> driver.send("orders", Order("ann", 250), key="order-1")
            >>> driver.send("blocked", {"customer": "ann"}, key="case-7")
            >>> [record.json() for record in driver.read("allowed")]
            [{'customer': 'ann', 'n': 1}, None]
        """
        if not isinstance(other, Stream):
            raise TypeError(f"join_current takes a stream or a table, not {other!r}")
        options = JoinOptions(on, right_on, how, prefix=prefix, name=name, where=where)
        return Stream(add_current_join((self._step, other._step), options, self._register), self._register)

    def join_asof(
        self,
        other: Stream,
        on: JoinKey = None,
        *,
        right_on: JoinKey = None,
        by: str | Expr | None = None,
        right_by: str | Expr | None = None,
        comparison: str = ">=",
        how: str = "inner",
        prefix: str = "",
        name: str = "",
        grace: timedelta | None = None,
        history: timedelta = ASOF_HISTORY,
        revise_bytes: int = DEFAULT_REVISE_BYTES,
    ) -> Stream:
        """Join each record with the nearest record of another stream, by default at the same or an earlier time.

        Args:
            other: The right side. If it is a table, only its current rows are used. To look up earlier versions, use
                `join`.
            on: This side's join key: a field, an expression, or a list of them. The default is the record key.
            right_on: The right side's join key. The default is `on`.
            by: The field or expression of this side that is compared. The default is the record's timestamp.
            right_by: The right side's field or expression that is compared. The default is `by`.
            comparison: How `by` must compare with `right_by`: ">=", ">", "<=" or "<".
            how: "inner" keeps only matches. "left" also keeps this side's records without a match.
            prefix: Text that is prepended to the names of the right side's fields.
            name: The name of the join's stored state and internal topics. The default is derived from the inputs.
            grace: How long a record waits for right records that are out of order. It bounds the state, and needs `by`
                and `right_by` to be the records' event times, in any unit. Without it, all records are stored, and both
                sides must use the same unit.
            history: With `grace`, how long a replaced right record is kept for left records that are out of order.
            revise_bytes: With `grace`, how many bytes of left values each partition keeps so that it can correct their
                results. The default is `moldau.revise.bytes`.

        Returns:
            The stream of results, keyed by the join key. It has event time only with `grace`.

        Raises:
            ValueError: An argument is not valid for these inputs, or both sides have a field with the same name.
            TypeError: `other` is not a stream or a table, or the keys or the compared values have different types.

        Example:
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> orders.join_asof(app.stream("clicks"), on="customer", grace=timedelta(seconds=5)).to("attributed")
            >>> driver = TestDriver(app)
            >>> for page in "home", "offer":
            ...     driver.send("clicks", {"customer": "ann", "page": page})
            >>> driver.send("orders", Order("ann", 250))
            >>> driver.advance(timedelta(minutes=1))
            >>> driver.read("attributed")[0].json()
            {'customer': 'ann', 'cents': 250, 'page': 'offer'}
        """
        if not isinstance(other, Stream):
            raise TypeError(f"join_asof takes a stream or a table, not {other!r}")
        options = JoinOptions(on, right_on, how, prefix=prefix, name=name, grace=grace, revise_bytes=revise_bytes)
        step = add_asof_join(
            steps=(self._step, other._step),
            options=options,
            by=(by, right_by),
            register=self._register,
            comparison=comparison,
            history=history,
        )
        return Stream(step, self._register)

    def merge(self, *others: Stream, name: str = "", ordered: bool = True) -> Stream:
        """Combine this stream with others into one, interleaving their partitions by time.

        The records of each input partition keep their order, so the result is not sorted if they are out of order. A
        record waits for other partitions that are behind it. Later steps use this stream's `errors` and `dead_letters`.

        Args:
            *others: Streams with the same value type. Results of `select`, joins and aggregations only need the same
                fields.
            name: The name of the step's state and internal topics. The default is "INPUT-merge", where INPUT is the
                preceding topic or named step.
            ordered: With False, no record waits for another partition.

        Returns:
            The stream of all records, with their keys, timestamps and headers.

        Raises:
            ValueError: No other stream is given, or the name is invalid or taken.
            TypeError: An argument is not a stream, or the value types differ.
        """
        if not all(isinstance(other, Stream) for other in others):
            raise TypeError(f"merge takes streams, not {others!r}")
        steps = [stream._step for stream in (self, *others)]
        return Stream(add_merge(steps, name, self._register, is_ordered=ordered), self._register)

    def deduplicate(self, *by: str | Expr, within: timedelta, name: str = "") -> Stream:
        """Keep the first record with each id, and drop its repetitions for some time.

        Dropped records are counted as `duplicate`. Records without an id pass.

        Args:
            *by: The fields or expressions that form the id. The default is the record key.
            within: How long an id is remembered after its first record, in event time.
            name: The name of the stored state. The default is "INPUT-deduplicate", where INPUT is the preceding topic
                or named step.

        Returns:
            The stream without duplicates. It is repartitioned by the id, so records with different ids may change their
            order.

        Raises:
            ValueError: A field does not exist, or the input consists of results that never become final, such as those
                of a table without windows.

        Example:
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> orders.deduplicate("customer", within=timedelta(hours=1)).to("first-orders")
            >>> driver = TestDriver(app)
            >>> for order in Order("ann", 250), Order("bob", 900), Order("ann", 50):
            ...     driver.send("orders", order)
            >>> [record.json()["cents"] for record in driver.read("first-orders")]
            [250, 900]
        """
        return Stream(add_deduplication(self._step, by, within, name, self._register), self._register)

    def over(
        self,
        name: str,
        columns: Mapping[str, WindowFunction],
        *,
        group_by: GroupBy = (),
        order_by: OrderBy = (),
        limit: tuple[str, int] | None = None,
        window: Tumbling | None = None,
        grace: timedelta = DEFAULT_GRACE,
        revise_for: timedelta = DEFAULT_REVISE_FOR,
        revise_bytes: int = DEFAULT_REVISE_BYTES,
    ) -> Stream:
        """Add columns that depend on the other rows of a group: ranks, neighbouring values and running aggregates.

        With `window` or `order_by=record_timestamp()`, each row is emitted when the watermark has passed it. Otherwise
        the result is a table, in which a row is updated whenever one of its columns changes.

        Args:
            name: The name of the step. It identifies the stored state.
            columns: The new fields by name, each a function such as `row_number()`, `lag("cents")` or
                `running(sum("cents"))`.
            group_by: A field or expression, or a list of them. Null is a group. By default, all rows form one group.
            order_by: A field, an expression, `ascending(...)` or `descending(...)`, or a list of them. With
                `[record_timestamp(), KEY]`, a "range" frame is measured in KEY, which must then grow with the
                timestamp.
            limit: The name of a rank column and the highest rank to keep, such as `("place", 3)`.
            window: A `tumbling` window. Its rows are ordered separately from those of other windows.
            grace: How long a row waits for records that are out of order, as for `Grouped.window`.
            revise_for: How long a late record still revises the emitted rows, as for `Grouped.window`.
            revise_bytes: The maximum total size of the rows that `revise_for` keeps, per partition.

        Returns:
            A stream or a table whose values have the input's fields and the columns. To query the table, call
            `as_table` on it.

        Raises:
            ValueError: The name is invalid or taken, a field does not exist, or the arguments cannot be combined.
            TypeError: A column is not a window function, or does not fit the type of its field.

        Example:
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> orders.over("top", {"place": row_number()}, order_by=descending("cents"), limit=("place", 2)).to("best")
            >>> driver = TestDriver(app)
            >>> for order in Order("ann", 250), Order("bob", 900), Order("ann", 50):
            ...     driver.send("orders", order)
            >>> {record.key: record.json()["cents"] for record in driver.read("best")}
            {b'all#1': 900, b'all#2': 250}
        """
        options = OverOptions(group_by, order_by, limit, window, grace, revise_for, revise_bytes)
        step = add_over(self._step, name, columns, options, self._register)
        return (Table if step.is_table else Stream)(step, self._register)

    def to(
        self,
        topic: str | Selector,
        *,
        format: str = JSON,
        topics: Sequence[str] = (),
        tombstones: bool = False,
        key_format: str | None = None,
        key_type: Any = str,
        create: bool = False,
        partitions: int | None = None,
        retention: timedelta | None = None,
        view: bool = False,
    ) -> None:
        """Write the records to a topic.

        Records are written in transactions, so consumers need `isolation.level=read_committed` to see each result once.
        Records keep their headers, and are partitioned by key in the same way as by Kafka's Java producer. When a
        table's row is deleted or moves to another topic, its old topic gets a tombstone.

        With `moldau.window.keys`, the key of a window's result is a JSON array of the group's fields and
        `window_start`, or a session's `window_end`. The group alone chooses its partition.

        Args:
            topic: The name of the topic. An expression or a synchronous function of the value chooses a topic for each
                record.
            format: The encoding of the values, as for `App.stream`. For a registry format, a schema is derived from the
                value type and registered when the program starts.
            topics: The topics that an expression or function may choose; a record for any other topic fails. Without
                this list, registry formats cannot be used, and ACLs are not checked at the start. A record then fails
                if its topic is missing or internal, and the program stops if it may not write to the topic.
            tombstones: Whether to also write the source's tombstones, regardless of filters. This requires a fixed
                topic. All earlier steps must be stateless and keep the key.
            key_format: The encoding of the keys: "long", "int", "short", "double" or "float" for Java's serializers, or
                one of the value formats. By default, the key's bytes are written.
            key_type: With a value format as `key_format`, the type of the keys: `str`, `int` and so on, or a class with
                a field for each part of the key.
            create: Whether to create the topic at the start if it is missing. A table's topic is created as compacted.
                If the topic exists with a `cleanup.policy` that would lose results, the program does not start. If you
                add such an output to a program that has already read input, the program stops until a rebuild has
                filled the topic.
            partitions: The number of partitions of a created topic. The default is the highest partition count among
                the inputs.
            retention: The retention of a topic that is created for a stream, measured from each record's event time.
                The default is no limit, because results with old event times would otherwise be deleted at once.
            view: Whether to declare the table's key and column types, as a SQL view does. Sinks and queries then use
                them. This implies `create`, and needs the default formats. The table must be the result of `aggregate`
                after `group_by` or `group_all`, without windows. Only `filter` may follow it.

        Raises:
            ValueError: A topic name or the format is not valid, or the arguments cannot be combined.
            TypeError: The expression does not give a string, or a registry format is used for plain dicts.

        Example:
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> orders.to("orders-" + col("customer"), topics=["orders-ann", "orders-bob"])
            >>> driver = TestDriver(app)
            >>> for order in Order("ann", 250), Order("bob", 900), Order("ann", 50):
            ...     driver.send("orders", order)
            >>> len(driver.read("orders-ann")), len(driver.read("orders-bob"))
            (2, 1)
        """
        new_topic = created_topic(self._step, partitions, retention, create=create or view, tombstones=tombstones)
        options = SinkNode("", format, tombstones, key_format, key_type, new_topic=new_topic)
        if view:
            options = as_view(self._step, topic, options)
        add_sink(self._step, topic, topics, options, self._register)

    def _async(self, kind: StepKind, function: Callable[[Any], Any], value: ValueType, options: AsyncOptions) -> Stream:
        """Add a step that calls an async function, and return the stream of its results."""
        node = async_node(self._step, kind, function, options, self._register)
        return Stream(add_async_step(self._step, node, value), self._register)

    def _then(self, what: TopologyNode, value: ValueType) -> Stream:
        return Stream(self._step.then(what, value), self._register)


class Grouped:
    """Records that are grouped by a key, ready for `aggregate`, `reduce` or `process`.

    Do not create it directly: use `Stream.group_by`, `Stream.group_by_key` or `Stream.group_all`.
    """

    def __init__(self, step: Step, register: Callable[[str], None], group: Grouping) -> None:
        self._step = step
        self._register = register
        self._group = group

    def with_nulls(self) -> Grouped:
        r"""Treat null as a group like any other, as SQL does, instead of dropping its records.

        With one grouping field, the null group has the key `\N`. To avoid a clash, strings such as `\N` and `\\N` get
        one more backslash. With several fields, the key is a JSON array that may contain `null`.

        Returns:
            The grouped records.

        Raises:
            ValueError: The records are grouped by `group_by_key`.

        Example:
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=dict)
            >>> orders.group_by("coupon").with_nulls().aggregate("coupons", n=count()).to("coupons")
            >>> driver = TestDriver(app)
            >>> driver.send("orders", {"cents": 250})
            >>> driver.read("coupons")[-1].json()
            {'coupon': None, 'n': 1}
        """
        if not self._group.by:
            raise ValueError("with_nulls() needs group_by() with fields, but the records are grouped by key")
        return Grouped(self._step, self._register, replace(self._group, has_nulls=True))

    def window(
        self,
        window: Window,
        grace: timedelta = DEFAULT_GRACE,
        keep: timedelta | None = None,
        *,
        emit: str | timedelta = ON_CLOSE,
        time: str = "event",
        revise_for: timedelta = DEFAULT_REVISE_FOR,
        revise_bytes: int = DEFAULT_REVISE_BYTES,
    ) -> Grouped:
        """Divide the records of each group into time windows, which are aggregated separately.

        A window closes, and its first result is emitted, when event time has passed its end plus `grace`. The results
        of `aggregate` get the fields `window_start` and `window_end`, in epoch milliseconds.

        Args:
            window: The kind of window, from `tumbling`, `hopping`, `calendar`, `session` or `sliding`.
            grace: How long the first result waits after the window's end. The default is `moldau.grace.ms`. A later
                record revises the result, or is dropped with `moldau.late.records=drop`.
            keep: How long a final window can be queried. The default is the window's size, or a session's gap.
            emit: When to emit results. "close" emits a result only when its window closes. The other choices also emit
                early results of open windows: "update" at each commit, "record" after each record, and a `timedelta` at
                that interval. Early results have the header `moldau.early`.
            time: "event" uses the records' timestamps. "processing" uses the wall clock, and allows no `grace`.
            revise_for: How long a result can be revised. It is final when this much time has passed in event time, and
                on the clock since it last changed. The default is `moldau.revise.ms`. With `moldau.late.records=drop`,
                this applies only to a window that closed because a partition was idle.
            revise_bytes: The maximum size of the state for revisions in each partition of the table. The default is
                `moldau.revise.bytes`.

        Returns:
            The grouped records with windows, for `aggregate` or `reduce`.

        Raises:
            ValueError: The records already have windows, a group field is named `window_start` or `window_end`, or an
                option is not valid.
            TypeError: `window` is not a window, or a duration is not a `timedelta`.

        Example:
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> per_minute = orders.group_by("customer").window(tumbling(timedelta(minutes=1)))
            >>> per_minute.aggregate("per-minute", n=count()).to("counts")
            >>> driver = TestDriver(app, now_ms=0)
            >>> for time_ms in 1_000, 59_000, 66_000:
            ...     driver.send("orders", Order("ann", 250), at=time_ms)
            >>> [record.json() for record in driver.read("counts")]
            [{'customer': 'ann', 'window_start': 0, 'window_end': 60000, 'n': 2}]
        """
        for name in (WINDOW_START, WINDOW_END):
            if name in self._group.kinds:
                raise ValueError(
                    f"the window adds a column {name}, so the group needs another name: "
                    f'group_by({name.removeprefix("window_")}="{name}")'
                )
        if self._group.window is not None:
            raise ValueError("window() was already called on this grouping")
        # The results of an earlier window have already waited for their grace.
        timing = Timing.of(grace, revise_for, revise_bytes, waits=time == "event" and not self._step.is_updating)
        group = replace(
            self._group,
            window=timed(window, time, timing.given_grace_ms),
            timing=timing,
            keep_ms=window.default_keep_ms if keep is None else milliseconds(keep, "keep"),
            early_ms=early_interval(emit),
            emits_each=emit == ON_RECORD,
        )
        return Grouped(self._step, self._register, group)

    def aggregate(self, name: str | None = None, /, **given: Aggregate | timedelta | str | None) -> Table:
        """Compute a table with one row for each group, or for each group and window.

        Without windows, each commit emits the rows of the groups that received records.

        Args:
            name: The name of the table. A renamed table keeps its state if you deploy the rename without other edits.
                It may be passed as `name=`, unless a column has that name.
            **given: The columns by name, each an aggregate such as `count()` or `sum("cents")`. Without windows,
                `ttl=timedelta(...)` deletes a row that has had no record for that long by the wall clock, and
                `emit="record"` emits a row after each of its records.

        Returns:
            The table. Its rows have the group's fields, the window's bounds if there are windows, and the columns.

        Raises:
            ValueError: No aggregate is given, the table's name is invalid or taken, two columns have the same name, or
                `ttl` or an aggregate is not supported for this input.
            TypeError: The table has no name, or a column is not an aggregate or does not fit the type of its field.

        Example:
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> orders.group_by("customer").aggregate("totals", n=count(), largest=max("cents")).to("totals")
            >>> driver = TestDriver(app)
            >>> for order in Order("ann", 250), Order("bob", 900), Order("ann", 50):
            ...     driver.send("orders", order)
            >>> driver.read("totals")[-1].json()
            {'customer': 'ann', 'n': 2, 'largest': 250}
        """
        if name is None:
            if not isinstance(keyword := given.pop("name", None), str):
                raise TypeError('aggregate needs the name of the table first, as in aggregate("totals", n=count())')
            name = keyword
        aggregates, options = split_options(given)
        group = with_options(self._step, self._group, **options)
        if not aggregates:
            raise ValueError(f"{name} needs an aggregate, such as n=count()")
        aggregates = {column: call.inferred(self._step.value.schema) for column, call in aggregates.items()}
        kinds = {column: aggregate.annotation(self._step.value) for column, aggregate in aggregates.items()}
        taken = {*self._group.kinds, WINDOW_START, WINDOW_END} & set(kinds)
        if taken:
            raise ValueError(f"{name} has two columns named {', '.join(sorted(taken))}")
        fields = dict(self._group.kinds)
        if self._group.window is not None:
            fields |= {WINDOW_START: FieldType.INT, WINDOW_END: FieldType.INT}
        columns = [(column, kind.python | None) for column, kind in fields.items()]
        columns += [(column, kind | None) for column, kind in kinds.items()]
        row = msgspec.defstruct(name, columns, namespace={shapes.SCHEMA_DEFAULTS: dict.fromkeys(kinds)})
        return self._table(AggregationNode(name, group, aggregates, self._step.value), value_type(row))

    def reduce(
        self, name: str, function: Callable[[Any, Any], Any], *, ttl: timedelta | None = None, emit: str | None = None
    ) -> Table:
        """Compute a table by combining the values of each group with a function.

        Args:
            name: The name of the table. A renamed table keeps its state if you deploy the rename without other edits.
            function: A synchronous function that combines two values into one of the same type. It must be associative,
                because parts of a group are reduced separately first.
            ttl: Without windows, a row is deleted when it has had no record for this long by the wall clock.
            emit: Without windows, "record" emits a row after each of its records, instead of once for each commit.

        Returns:
            The table, whose rows have the type of the input values.

        Raises:
            ValueError: The name is invalid or taken, `ttl` is combined with windows, or the input consists of results
                that never become final, such as those of a table without windows.
            TypeError: The function is not synchronous.

        Example:
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> def add(left, right):
            ...     return Order(left.customer, left.cents + right.cents)
            >>> orders.group_by("customer").reduce("totals", add).to("totals")
            >>> driver = TestDriver(app)
            >>> for order in Order("ann", 250), Order("bob", 900), Order("ann", 50):
            ...     driver.send("orders", order)
            >>> driver.read("totals")[-1].decode(Order)
            Order(customer='ann', cents=300)
        """
        require_sync(function, "the function of reduce")
        aggregates = {REDUCED: Aggregate("reduce", function=function)}
        group = with_options(self._step, self._group, ttl=ttl, emit=emit)
        return self._table(AggregationNode(name, group, aggregates, self._step.value), self._step.value)

    def process(
        self,
        name: str,
        on_record: Callable[[Any, Context[Any]], object],
        *,
        on_timer: Callable[[Context[Any]], object] | None = None,
        state: Any = None,
        value: Any = None,
        ttl: timedelta | None = None,
        migrate: Mapping[str, Callable[[Any], Any]] | None = None,
        grace: timedelta = timedelta(0),
    ) -> Stream:
        """Call your own function for each record, with state and timers for each group.

        The records of each input partition are passed in their order of arrival, unless `grace` sorts them. No record
        is dropped for being late; see `Context.is_late`. State and output are committed exactly once, but a call may be
        repeated after a crash. A call that raises an exception leaves no state change, timer or output.

        Args:
            name: The name of the processor. It identifies the stored state.
            on_record: A synchronous function `on_record(value, ctx)`, where `ctx` is a `Context`.
            on_timer: A synchronous function `on_timer(ctx)` that is called when a timer fires. `Context.set_timer`
                needs it.
            state: The type of `ctx.state`, such as `int`, `list[str]`, a `msgspec.Struct`, a dataclass or a pydantic
                model.
            value: The type of the emitted values. `Context.emit` needs it.
            ttl: A key's state is deleted when this much event time has passed since the last call for that key. The
                key's timers are kept.
            migrate: Functions that upgrade stored state after you remove or rename a field. Each key is the old field's
                path, such as "saldo" or "items.*.qty". The function receives an old state as plain dicts and lists, and
                returns the new state.
            grace: How long each record and timer waits in event time, so that records that are up to this much out of
                order are passed sorted by their timestamps.

        Returns:
            The stream of the values that the functions pass to `Context.emit`.

        Raises:
            ValueError: The name is invalid or taken, or the input has windows or consists of results that never
                become final, such as those of a table without windows.
            TypeError: A function is async, is a generator or takes other arguments, or the state type cannot be stored.

        Example:
            Report how many orders a customer placed, once they have been quiet for a minute:

            >>> def on_order(order, ctx):
            ...     ctx.state = (ctx.state or 0) + 1
            ...     ctx.set_timer(ctx.time + 60_000)
            >>> def on_quiet(ctx):
            ...     ctx.emit(ctx.state)
            ...     ctx.state = None
            >>> app = App("shop")
            >>> orders = app.stream("orders", value=Order)
            >>> by_customer = orders.group_by("customer")
            >>> by_customer.process("visits", on_order, on_timer=on_quiet, state=int, value=int).to("visits")
            >>> driver = TestDriver(app)
            >>> for order in Order("ann", 250), Order("bob", 900), Order("ann", 50):
            ...     driver.send("orders", order)
            >>> driver.advance(timedelta(minutes=2))
            >>> sorted((record.key, record.json()) for record in driver.read("visits"))
            [(b'ann', 2), (b'bob', 1)]
        """
        return self.cogroup().process(
            name, on_record, on_timer=on_timer, state=state, value=value, ttl=ttl, migrate=migrate, grace=grace
        )

    def cogroup(self, *others: Grouped) -> Cogrouped:
        """Combine several grouped streams, so that one processor handles the records of all.

        Args:
            *others: The other grouped streams. Their value types may differ, but their keys must have the same types.

        Returns:
            The combined groups, for `Cogrouped.process`.

        Raises:
            TypeError: An argument is not a grouped stream.

        Example:
            >>> app = App("shop")
            >>> def on_event(event, ctx):
            ...     if isinstance(event, Order):
            ...         ctx.state = event
            ...     elif ctx.state is not None:
            ...         ctx.emit(ctx.state)
            ...         ctx.state = None
            >>> orders = app.stream("orders", value=Order).group_by("customer")
            >>> payments = app.stream("payments").group_by("payer")
            >>> orders.cogroup(payments).process("paid", on_event, state=Order, value=Order).to("paid")
            >>> driver = TestDriver(app)
            >>> driver.send("orders", Order("ann", 250))
            >>> driver.send("payments", {"payer": "ann"})
            >>> driver.advance(timedelta(minutes=1))
            >>> driver.read("paid")[0].json()
            {'customer': 'ann', 'cents': 250}
        """
        if not all(isinstance(other, Grouped) for other in others):
            raise TypeError("cogroup takes grouped streams: call group_by(...) or group_by_key() on each")
        return Cogrouped([(grouped._step, grouped._group) for grouped in (self, *others)], self._register)

    def _table(self, what: AggregationNode, value: ValueType) -> Table:
        """Add the steps of an aggregation, and return the table of its results."""
        self._register(checked_name(what.name, "a table"))
        source = aggregation_input(self._step, what, self._register)
        step = window_step(source, what, value)
        return Table(step, self._register, lambda: late_step(source, self._group))


class Cogrouped:
    """Several grouped streams, of any value types, that share the state and timers of each key.

    Do not create it directly: use `Grouped.cogroup`.
    """

    def __init__(self, groups: list[tuple[Step, Grouping]], register: Callable[[str], None]) -> None:
        self._groups = groups
        self._register = register

    def process(
        self,
        name: str,
        on_record: Callable[[Any, Context[Any]], object],
        *,
        on_timer: Callable[[Context[Any]], object] | None = None,
        state: Any = None,
        value: Any = None,
        ttl: timedelta | None = None,
        migrate: Mapping[str, Callable[[Any], Any]] | None = None,
        grace: timedelta = timedelta(0),
    ) -> Stream:
        """Call your own function for the records of all streams, with state and timers for each key.

        It behaves like `Grouped.process`.

        Args:
            name: The name of the processor. It identifies the stored state.
            on_record: A synchronous function `on_record(value, ctx)`. Each value has the type of its own stream.
            on_timer: A synchronous function `on_timer(ctx)` that is called when a timer fires. `Context.set_timer`
                needs it.
            state: The type of `ctx.state`, such as `int`, `list[str]`, a `msgspec.Struct`, a dataclass or a pydantic
                model.
            value: The type of the emitted values. `Context.emit` needs it.
            ttl: A key's state is deleted when this much event time has passed since the last call for that key. The
                key's timers are kept.
            migrate: Functions that upgrade stored state after you remove or rename a field. Each key is the old field's
                path, such as "saldo" or "items.*.qty". The function receives an old state as plain dicts and lists, and
                returns the new state.
            grace: How long each record and timer waits in event time, so that records that are up to this much out of
                order are passed sorted by their timestamps.

        Returns:
            The stream of the values that the functions pass to `Context.emit`.

        Raises:
            ValueError: The name is invalid or taken, or the input has windows or consists of results that never
                become final, such as those of a table without windows.
            TypeError: The streams' keys have different types, a function is not valid, or the state type cannot be
                stored.
        """
        step = add_processor(self._groups, self._register, name, on_record, on_timer, state, value, ttl, migrate, grace)
        return Stream(step, self._register)


class Table(Stream):
    """A table with one row for each key, and also the stream of its results.

    Do not create it directly: use `Grouped.aggregate`, `Grouped.reduce`, `App.table`, or a join of two tables. With
    windows, a row is emitted when its window closes. Without windows, it is emitted whenever it changes. In a later
    aggregation or join, a changed row replaces its earlier version.
    """

    def __init__(self, step: Step, register: Callable[[str], None], late: Callable[[], Step] | None = None) -> None:
        super().__init__(step, register)
        self._late = late

    @property
    def late(self) -> Stream:
        """The stream of the input records that arrived too late for all their windows.

        They are still counted as `late` among the dropped records. Those that count as `expired` are not included. To
        keep both kinds, use `late_records` of `App.stream`.

        Raises:
            ValueError: The table has no event-time windows, or its input consists of results that can be updated.
        """
        if self._late is None:
            raise ValueError(f"{self.name} has no windows, so no record is late")
        return Stream(self._late(), self._register)

    @property
    def name(self) -> str:
        """The name under which the table is stored and queried."""
        return self._step.label


class SourceTable(Table):
    """A table with the latest value of each key in a topic.

    Do not create it directly: use `App.table` or `App.faust_table`.
    """

    def __init__(self, source: TableSource, read: Callable[[], Step], register: Callable[[str], None]) -> None:
        self.source = source
        self._read = read
        self._register = register
        self._late = None

    @cached_property
    def _step(self) -> Step:  # type: ignore[override]
        """The step that stores the table. It is added on first use, because a join with a stream may not need it."""
        step = self._read()
        step.table_source = self.source
        return step


def _result_type(function: Callable[[Any], Any], declared: Any, *, many: bool) -> ValueType:
    """Return the type of a mapping function's results: `declared`, or else its return annotation.

    With `many`, the annotation describes a collection, and the item type is returned.
    """
    if declared is None:
        declared = return_annotation(function)
        if many and is_array_type(declared):
            raise TypeError(
                f"{function_name(function)} returns one array for all results: pass the type of one result, as in "
                "value=list[float] for a matrix or value=float for a vector"
            )
        if many and declared is not None:
            (declared, *_) = typing.get_args(resolved(declared)) or (None,)
            declared = without_exceptions(declared)
    if declared is None:
        annotation = "list[dict]" if many else "dict"
        raise TypeError(
            f"the result type of {function_name(function)} is unknown: pass it as in value=dict or value=YourClass, "
            f"or annotate the function, as in `-> {annotation}`"
        )
    return value_type(declared)
