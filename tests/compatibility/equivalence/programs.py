"""Builds the program of a case. It uses only the public names of the reference release.

Every step reads rows with the fields of `Event`, groups or joins them by `k`, and returns rows that have these fields.
"""

from __future__ import annotations

from datetime import timedelta
from functools import cached_property
from typing import Any

import msgspec

from moldau import streams
from moldau.streams import App, Context, Stream, col, count, record_timestamp
from tests.compatibility.equivalence.cases import FAILING_N, Case

DEAD_LETTERS = "dead-letters"
_SQL = {
    "asof_table": """
        SELECT k, g, n, id, rate FROM {rows} e ASOF LEFT JOIN sql_rates r ON k = code AND e._timestamp >= r._timestamp
    """,
    "interval": """
        SELECT e.k, e.g, e.n, e.id, o.id AS other FROM {rows} e LEFT JOIN {others} o
        ON e.k = o.k AND o._timestamp BETWEEN e._timestamp - INTERVAL 1 SECOND AND e._timestamp
    """,
    "lag": "SELECT k, g, n, id, lag(id) OVER (PARTITION BY k ORDER BY _timestamp) AS earlier FROM {rows}",
    "first_row": "SELECT k, g, n, id FROM {rows} QUALIFY row_number() OVER (PARTITION BY k, n ORDER BY _timestamp) = 1",
}


class Event(msgspec.Struct):
    k: str | None
    g: str | None
    n: int | None
    id: int | None


class Call(Event):
    """What a processor's function has seen in its context."""

    cause: str
    ids: list[int]
    time: int


class Rate(msgspec.Struct):
    code: str
    rate: int


def build(case: Case) -> App:
    """Return the program. Its outputs are the topics that start with "out-", and the dead letters."""
    builder = _Builder(case)
    rows = builder.source("left")
    for number, step in enumerate(case.steps):
        if step.regroups:
            rows = rows.select("n", "id", k="g", g="k")
        results = getattr(builder, step.kind)(rows, f"{step.kind}_{number}", **step.options)
        if step.has_output:
            results.to(f"out-{number}")
        rows = results.select("k", "g", "n", "id")
    if case.ending == "function":
        rows.map(_checked).to("out-checked")
    elif case.ending != "output":
        groups = rows.group_by(k="g")
        if case.ending == "window":
            groups = groups.window(streams.tumbling(_ms(1000)), grace=_ms(200))
        groups.aggregate("totals", rows=count(), ids=streams.sum("id")).to("out-totals")
    return builder.app


def _ms(milliseconds: int | None) -> Any:
    return None if milliseconds is None else timedelta(milliseconds=milliseconds)


def _checked(row: Any) -> Event:
    if row.n == FAILING_N:
        raise ValueError(f"cannot map {row.id}")
    return Event(row.k, row.g, row.n, row.id)


def _on_record(row: Any, ctx: Context[list[int]]) -> None:
    """Remember and emit the key's last ids. Fail for some records, after changes that must then be undone."""
    ctx.state = None if row.n == 0 else [*(ctx.state or [])[-2:], row.id or 0]
    ctx.emit(Call(ctx.key, row.g, row.n, row.id, f"{ctx.record_key!r} {ctx.headers}", ctx.state or [], ctx.time))
    if row.n == FAILING_N:
        raise ValueError(f"cannot process {row.id}")


def _with_event_timers(row: Any, ctx: Context[list[int]]) -> None:
    n = row.n or 0
    if n % 7 == 0:
        ctx.cancel_timer("event-0")
    elif n % 2:
        ctx.set_timer(ctx.time + 200 * (n % 20), f"event-{n % 3}")
    _on_record(row, ctx)


def _with_wall_timers(row: Any, ctx: Context[list[int]]) -> None:
    if (row.n or 0) % 3 == 1:
        ctx.set_timer(ctx.now + 300 * (row.n % 20), f"wall-{row.n % 2}", wall_clock=True)
    _on_record(row, ctx)


def _with_both_timers(row: Any, ctx: Context[list[int]]) -> None:
    (_with_event_timers if (row.id or 0) % 2 else _with_wall_timers)(row, ctx)


def _on_timer(ctx: Context[list[int]]) -> None:
    """Emit the key's state and shorten it. Some timers are set again, and some fail."""
    ids = ctx.state or []
    ctx.emit(Call(ctx.key, ctx.key, len(ids), sum(ids), str(ctx.timer), ids, ctx.time))
    ctx.state = ids[1:] or None
    if ctx.state and ctx.timer == "event-1":
        ctx.set_timer(ctx.time + 500, "event-1")
    if sum(ids) % 20 == FAILING_N:
        raise ValueError(f"cannot fire {ctx.timer}")


_ON_RECORD = {None: _on_record, "event": _with_event_timers, "wall": _with_wall_timers, "both": _with_both_timers}


class _Builder:
    """Has a method for each kind in `cases.STEPS`, which takes the input, the step's name and its options."""

    def __init__(self, case: Case) -> None:
        self.app = App("generated")
        self._by_key = case.partitioned_by_key
        self._table: Stream | None = None
        self._has_sql_table = False

    def source(self, topic: str) -> Stream:
        return self.app.stream(topic, value=Event, dead_letters=DEAD_LETTERS, partitioned_by_key=self._by_key)

    @cached_property
    def _right(self) -> Stream:
        return self.source("right")

    @cached_property
    def _others(self) -> Stream:
        return self._right.select(other_k="k", other_id="id")

    def _rates(self, history: int = 600_000) -> Stream:
        if self._table is None:
            self._table = self.app.table("rates", value=Rate, history=_ms(history), partitioned_by_key=self._by_key)
        return self._table

    def processor(self, rows: Stream, name: str, timers: str | None, ttl: int | None, cogroup: bool) -> Stream:
        groups = rows.group_by("k").cogroup(self._right.group_by("k")) if cogroup else rows.group_by("k")
        on_timer = _on_timer if timers else None
        return groups.process(name, _ON_RECORD[timers], on_timer=on_timer, state=list[int], value=Call, ttl=_ms(ttl))

    def deduplicate(self, rows: Stream, name: str, within: int) -> Stream:
        return rows.deduplicate("k", within=_ms(within), name=name)

    def merge(self, rows: Stream, name: str, ordered: bool) -> Stream:
        left, right = (side.select("k", "g", "n", "id").with_key("k") for side in (rows, self._right))
        return left.merge(right, name=name, ordered=ordered)

    def topic_lookup(self, rows: Stream, name: str, how: str, as_of: bool, history: int) -> Stream:
        if as_of:
            rows = rows.with_columns(at=record_timestamp() - 300)
            return rows.join(self._rates(history), "k", how=how, name=name, as_of="at", grace=_ms(500))
        return rows.join(self._rates(history), "k", how=how, name=name)

    def derived_lookup(self, rows: Stream, name: str, how: str, table: str) -> Stream:
        if table == "filter":
            derived = self._rates().filter(col("rate") % 3 != 0)
        else:
            derived = self._others.group_by("other_k").aggregate(f"{name}_table", total=streams.sum("other_id"))
        if table == "join":
            derived = derived.join(self._rates(), how="left", name=f"{name}_tables")
        return rows.join(derived, "k", how=how, name=name)

    def session(self, rows: Stream, name: str, gap: int, grace: int, emit: str) -> Stream:
        return self._aggregated(rows.group_by("k").window(streams.session(_ms(gap)), _ms(grace), emit=emit), name)

    def sliding(self, rows: Stream, name: str, size: int, grace: int, per_record: bool) -> Stream:
        window = streams.sliding(_ms(size), per_record=per_record)
        return self._aggregated(rows.group_by("k").window(window, _ms(grace)), name)

    def _aggregated(self, groups: streams.Grouped, name: str) -> Stream:
        return groups.aggregate(name, g=streams.max("g"), n=count(), id=streams.sum("id"))

    def stream_join(self, rows: Stream, name: str, how: str, bound: str, grace: int) -> Stream:
        bounds = {"within": (_ms(100), _ms(200)), "window": streams.tumbling(_ms(400)), "ttl": _ms(150)}
        limit = {bound: bounds[bound]}
        return rows.join(self._others, "k", right_on="other_k", how=how, name=name, grace=_ms(grace), **limit)

    def semi_join(self, rows: Stream, name: str, how: str, grace: int) -> Stream:
        return rows.join(self._others, "k", right_on="other_k", how=how, name=name, grace=_ms(grace), within=_ms(400))

    def asof_join(self, rows: Stream, name: str, how: str, grace: int | None, comparison: str) -> Stream:
        return rows.join_asof(
            self._others, "k", right_on="other_k", comparison=comparison, how=how, name=name, grace=_ms(grace)
        )

    def over(self, rows: Stream, name: str, order: str, grace: int) -> Stream:
        if order == "time":
            columns = {"earlier": streams.lag("id"), "total": streams.running(streams.sum("n"))}
            return rows.over(name, columns, group_by="k", order_by=record_timestamp(), grace=_ms(grace))
        timing = {"window": streams.tumbling(_ms(1000)), "grace": _ms(grace)} if order == "window" else {}
        columns = {"place": streams.row_number()}
        return rows.over(name, columns, group_by="k", order_by=["n", "id"], limit=("place", 3), **timing)

    def sql_lookup(self, rows: Stream, name: str, how: str) -> Stream:
        join = f"{how} JOIN sql_rates FOR SYSTEM_TIME AS OF proctime() AS r ON k = code"
        return self._query(rows, name, f"SELECT k, g, n, id, rate FROM {{rows}} {join}")

    def sql_interval(self, rows: Stream, name: str) -> Stream:
        return self._query(rows, name, _SQL["interval"])

    def sql(self, rows: Stream, name: str, query: str) -> Stream:
        return self._query(rows, name, _SQL[query])

    def _query(self, rows: Stream, name: str, query: str) -> Stream:
        tables = {f"{name}_rows": rows}
        if "{others}" in query:
            tables[f"{name}_others"] = self._right
        if "sql_rates" in query and not self._has_sql_table:
            self._has_sql_table = True
            self.app.sql("CREATE TABLE sql_rates (code TEXT PRIMARY KEY, rate BIGINT)")
        text = query.format(rows=f"{name}_rows", others=f"{name}_others")
        return self.app.sql(text, tables=tables, name=name, grace=_ms(1000))
