"""Each operator twice: as a call of the DSL, and as a query for DuckDB.

Every query has the columns `k` (the key), `t`, `g`, `v` and `origin`. In a stream, `t` is the record's time. A table
has its rows as of each time `t` in INSTANTS, which a lookup replaces by the times of its records. Of rows that share a
key, a join sees the one with the greatest `origin`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any, NamedTuple

from tests.streams.generated.definitions import SILENCE_MS

STREAM_TOPICS = ("clicks", "views")
TABLE_TOPICS = ("users", "shops", "captured")
CAPTURED_TOPIC = "captured"
INSTANTS = "INSTANTS"
GRACE_S = 6  # no record is further out of order


class Unfit(Exception):
    """The DSL does not offer this combination, or its result is not determined by the data."""


class Keys(Enum):
    UNIQUE = auto()
    REKEYED = auto()
    MERGED = auto()
    AMBIGUOUS = auto()  # `origin` does not tell the rows of a key apart


@dataclass(frozen=True)
class Relation:
    """The result of a step."""

    python: str
    sql: str
    is_table: bool = False
    keys: Keys = Keys.UNIQUE
    is_ordered: bool = True  # its records, or those that a table is computed from, arrive in the order of their times
    has_ties: bool = False  # records may have the same time
    may_idle: bool = False
    is_revised: bool = False  # records of a stream may be replaced or retracted
    is_immediate: bool = False  # no record waits in a step
    is_wide: bool = False  # it has the field `extra`
    windows: int = 0  # the longest chain of them

    @property
    def lead_ms(self) -> int:
        """How far results may be ahead of the input: a window of windows closes once no further one can end in it."""
        return max(self.windows - 1, 0) * 12_000

    def then(self, call: str, sql: str, **changes: Any) -> Relation:
        is_wide = self.is_wide and not re.search(r"select|map|aggregate|process", call)
        return replace(self, python=self.python + call, sql=f"({sql})", is_wide=is_wide, **changes)


class Operator(NamedTuple):
    build: Callable[..., Relation]
    inputs: int
    weight: int
    options: dict[str, list[Any]]


OPERATORS: dict[str, Operator] = {}

_TYPES = {
    "Row": "v",
    "WideRow": "v",
    "RowWithDefault": "coalesce(v, 7)",
    "RenamedRow": "w",
    "RowWithHook": "least(coalesce(v, 0), 5)",
}
_FILTERS = {
    '.filter(col("v") > 2)': "v > 2",
    '.filter(col("v") % 2 == 0)': "v % 2 = 0",
    '.filter(col("g") != 1)': "g <> 1",
    ".filter(lambda row: (row.v or 0) % 3 > 0)": "v % 3 > 0",
    ".filter(lambda row: (row.v or 0) % 4 > 0)": "v % 4 > 0",
    '.branch(col("v") % 3 == 1)[1]': "v % 3 is distinct from 1",
    '.branch(col("g") == 0, col("v") > 1)[1]': "g is distinct from 0 and v > 1",
    ".peek(repr)": "true",
}
_MAPS = {
    '.select("g", v=col("v") + 1)': "v + 1 as v",
    '.with_columns(g=col("v") % 3)': "v % 3 as g",
    ".map(lambda row: Row(row.g, (row.v or 0) // 2), value=Row)": "coalesce(v, 0) // 2 as v",
    ".map(lambda row: Row(row.g, (row.v or 0) * 2), value=Row)": "coalesce(v, 0) * 2 as v",
}
_NEW_KEYS = {
    '.with_key(col("g").fill_null(0))': "coalesce(g, 0)",
    ".with_key(lambda row: (row.v or 0) % 5)": "coalesce(v, 0) % 5",
    ".map_record(keyed_by_group, value=Row)": "coalesce(g, 0)",
}
_GROUPS = {  # with the group in SQL, and the step that makes it the field `g`
    '.group_by("g")': ("g", ""),
    '.group_by(g=col("v") % 3)': ("v % 3", ""),
    ".group_by_key()": ("k", '.with_columns(g=col("key").cast(int))'),
}
_LIST_SUM = '.with_columns(v=col("v").list.sum())'
_AGGREGATES = {  # with the step that makes the result an integer
    'sum("v")': ("coalesce(sum(v), 0)", ""),
    "count()": ("count(*)", ""),
    'count(where=col("v") > 3)': ("count(*) filter (v > 3)", ""),
    'min("v")': ("min(v)", ""),
    'max("v")': ("max(v)", ""),
    'mean("v")': ("floor(avg(v))", '.with_columns(v=(col("v") // 1).cast(int))'),
    'quantile("v", 0.5)': ("quantile_cont(v, 0.5) * 2", '.with_columns(v=(col("v") * 2).cast(int))'),
    'count_distinct("v")': ("count(distinct v)", ""),
    'top(2, "v")': ("coalesce(list_sum(max(v, 2)), 0)", _LIST_SUM),
    'bottom(2, "v")': ("coalesce(list_sum(min(v, 2)), 0)", _LIST_SUM),
    'collect("v")': ("coalesce(sum(v), 0)", _LIST_SUM),
    'first("v")': ("arg_min(v, record_time)", ""),
    'last("v")': ("arg_max(v, record_time)", ""),
    'accumulate(Squares(), "v")': ("coalesce(sum(v * v % 11), 0)", ""),
}
_UNRELATED_COLUMNS = ("", "n=count(), ", 'm=mean("g"), ', 'd=count_distinct("g"), ', 'a=approx_count_distinct("v"), ')
_IMPURE = (  # each appends a random digit to `v`
    ".map(with_random_digit)",
    ".flat_map(random_copies, value=Row)",
    '.map(asynchronous(with_random_digit), value=Row, name="{name}-calls")',
    ".flat_map(lambda row: [Row(row.g, (row.v or 0) * 10 + digit) for digit in range(3)], value=Row)"
    ".filter(lambda row: row.v % 10 == 0 or DICE.random() < 0.5)",
)
_FIXED_WINDOWS = {  # size and distance
    "tumbling(seconds(5))": (5000, 5000),
    "tumbling(seconds(12))": (12000, 12000),
    "hopping(seconds(10), every=seconds(5))": (10000, 5000),
    'calendar("day")': (86_400_000, 86_400_000),
}
_SESSIONS = {"session(seconds(3))": 3000, "session(seconds(8))": 8000}
_SLIDING = "sliding(seconds(6), per_record=True)"
_BOUNDS = {
    "within=seconds(4)": "abs(a.t - b.t) <= 4000",
    "within=(seconds(0), seconds(9))": "b.t - a.t between 0 and 9000",
    "window=tumbling(seconds(10))": "a.t // 10000 = b.t // 10000",
    "ttl=seconds(7)": "abs(a.t - b.t) <= 7000",
    "ttl=None": "true",
}
_JOINS = {"inner": "join", "left": "left join", "right": "right join", "outer": "full join"}
_JOINED = '.select(g=col("r_g").fill_null(col("g")), v=col("v").fill_null(11) + col("r_v").fill_null(13) * 7)'
_JOINED_SQL = "coalesce(b.g, a.g) as g, coalesce(a.v, 11) + coalesce(b.v, 13) * 7 as v"


def operator(inputs: int, weight: int, **options: Iterable[Any]) -> Callable[[Any], Any]:
    """Register a function of a step's name, its inputs, and one choice for each option."""

    def register(build: Callable[..., Relation]) -> Callable[..., Relation]:
        choices = {name: list(values) for name, values in options.items()}
        OPERATORS[build.__name__] = Operator(build, inputs, weight, choices)
        return build

    return register


def require(condition: object) -> None:
    if not condition:
        raise Unfit


def reading_extra(rows: Relation, inputs: list[Relation], field: str) -> Relation:
    """Add a filter on the field of `WideRow` to a step. In a join, it may be the field of either side."""
    call = f'.filter(col("{field}").fill_null(True))'
    if not rows.python.endswith(_JOINED):
        require(rows.is_wide and field == "extra")
        return replace(rows, python=rows.python + call)
    require(inputs[0].is_wide if field == "extra" else inputs[-1].is_wide and f"({inputs[-1].python}," in rows.python)
    return replace(rows, python=rows.python.removesuffix(_JOINED) + call + _JOINED)


@operator(0, 0, value=[*["Row"] * 4, *_TYPES])
def source(topic: str, value: str, *, is_ordered: bool = True, may_idle: bool = False) -> Relation:
    is_wide = value == "WideRow"
    if topic in STREAM_TOPICS:
        python = f'app.stream("{topic}", value={value}{"" if may_idle else ", idle=None"}).filter(~col("is_tick"))'
        sql = f"(select k, t, g, {_TYPES[value]} as v, 0 as origin from records where topic = '{topic}')"
        return Relation(
            python, sql, is_ordered=is_ordered and not may_idle, may_idle=may_idle, is_immediate=True, is_wide=is_wide
        )
    changes = ', changes="debezium"' if topic == CAPTURED_TOPIC else ""
    sql = f"""(select k, i.t, g, {_TYPES[value]} as v, k as origin from records r join {INSTANTS} i on r.t <= i.t
        where topic = '{topic}' qualify r.t = max(r.t) over (partition by k, i.t) and not is_delete)"""
    return Relation(f'app.table("{topic}", value={value}{changes})', sql, is_table=True, is_wide=is_wide)


@operator(1, 4, call=_FILTERS)
def filter_rows(_: str, a: Relation, call: str) -> Relation:
    return a.then(call, f"from {a.sql} where {_FILTERS[call]}")


@operator(1, 3, call=_MAPS)
def map_rows(_: str, a: Relation, call: str) -> Relation:
    return a.then(call, f"select * replace ({_MAPS[call]}) from {a.sql}")


@operator(1, 1, method=["map", "filter"], number=[2, 3])
def call_async(name: str, a: Relation, method: str, number: int) -> Relation:
    if method == "map":
        arguments = f"asynchronous(lambda row: Row(row.g, (row.v or 0) + {number})), value=Row"
        sql = f"select * replace (coalesce(v, 0) + {number} as v) from {a.sql}"
    else:
        arguments = f"asynchronous(lambda row: (row.v or 0) > {number})"
        sql = f"from {a.sql} where v > {number}"
    return a.then(f'.{method}({arguments}, name="{name}")', sql, is_ordered=False, is_immediate=False)


@operator(1, 1, limit=[3, 4])
def flat_map(_: str, a: Relation, limit: int) -> Relation:
    call = f".flat_map(lambda row: [Row(g, row.v) for g in range((row.v or 0) % {limit})], value=Row)"
    sql = f"select k, t, unnest(range(v % {limit})) as g, v, origin from {a.sql}"
    return a.then(call, sql, keys=Keys.AMBIGUOUS, has_ties=True)


@operator(1, 3, call=_NEW_KEYS)
def with_key(_: str, a: Relation, call: str) -> Relation:
    keys = Keys.REKEYED if a.keys in (Keys.UNIQUE, Keys.REKEYED) else Keys.AMBIGUOUS
    return a.then(call, f"select * replace ({_NEW_KEYS[call]} as k) from {a.sql}", keys=keys)


@operator(1, 1)
def as_table(name: str, a: Relation) -> Relation:
    return a.then(f'.as_table("{name}")', _row_per_key(a), keys=Keys.UNIQUE)


@operator(1, 6, group=_GROUPS, function=_AGGREGATES, unrelated=_UNRELATED_COLUMNS, emit=["", "", ', emit="record"'])
def aggregate(name: str, a: Relation, group: str, function: str, unrelated: str, emit: str) -> Relation:
    call = group + _aggregate_call(name, a, group, function, unrelated, emit)
    return _table(a, call, _GROUPS[group][0], _AGGREGATES[function][0])


@operator(1, 1, function=['sum("v")', 'max("v")', 'count_distinct("v")'])
def aggregate_all(name: str, a: Relation, function: str) -> Relation:
    # Whether an empty table has a row with zeros depends on whether a commit ever saw a row.
    call = f'.group_all().aggregate("{name}", v={function}, n=count()).filter(col("n") > 0).select("v", g=lit(0))'
    return _table(a, call + '.with_key("g")', "0", _AGGREGATES[function][0])


@operator(1, 1, function=['sum("v")', 'count_distinct("v")'])
def aggregate_with_ttl(name: str, a: Relation, function: str) -> Relation:
    """No row expires, but the rows are stored in another way, and a rebuild must stop."""
    require(a.is_immediate and not a.is_table)
    return aggregate(name, a, '.group_by("g")', function, "", ", ttl=seconds(1e8)")


@operator(1, 4, call=_IMPURE, function=["min", "max"], unrelated=_UNRELATED_COLUMNS)
def aggregate_impure(name: str, a: Relation, call: str, function: str, unrelated: str) -> Relation:
    """The result drops the random digit. But a retraction with another digit would leave its row in the group."""
    require(a.is_table or a.is_revised)
    call = call.format(name=name) + f'.group_by("g").aggregate("{name}", {unrelated}v={function}("v"))'
    rows = _table(a, call + '.with_columns(v=col("v") // 10)', "g", f"{function}(coalesce(v, 0))")
    return replace(rows, is_ordered=False, is_immediate=False)


@operator(1, 1, symbol=["+", "|"])
def reduce(name: str, a: Relation, symbol: str) -> Relation:
    require(not a.is_table and not a.is_revised)
    call = f'.map(as_row).group_by("g").reduce("{name}", lambda a, b: Row(a.g, a.v {symbol} b.v))'
    return _table(a, call, "g", f"{'sum' if symbol == '+' else 'bit_or'}(coalesce(v, 0))")


@operator(1, 1, n=[2, 3])
def explode(name: str, a: Relation, n: int) -> Relation:
    call = f'.map(as_row).group_by("g").aggregate("{name}", best=top({n}, by="v")).explode("best")'
    return replace(_table(a, call, "g", f"unnest(max(coalesce(v, 0), {n}))"), keys=Keys.AMBIGUOUS)


@operator(
    1,
    5,
    kind=[*_FIXED_WINDOWS, *_SESSIONS, _SLIDING],
    group=_GROUPS,
    function=_AGGREGATES,
    unrelated=_UNRELATED_COLUMNS,
    emit=["close", "close", "close", "update", "record"],
)
def window(name: str, a: Relation, kind: str, group: str, function: str, unrelated: str, emit: str) -> Relation:
    require(not a.is_table and (kind in _FIXED_WINDOWS or not a.is_revised))
    rows = f"(select {_GROUPS[group][0]} as grp, v, t as record_time from {a.sql})"
    if kind in _FIXED_WINDOWS:
        size, every = _FIXED_WINDOWS[kind]
        placed = f"""select *, (record_time // {every} - i) * {every} + {size - 1} as t
            from {rows}, range({size // every}) r(i)"""
    elif kind in _SESSIONS:
        gap = _SESSIONS[kind]
        ends = f"""select grp, record_time + {gap - 1} as t from {rows} qualify
            coalesce(lead(record_time) over (partition by grp order by record_time) - record_time >= {gap}, true)"""
        placed = f"select a.*, t from {rows} a asof join ({ends}) b on a.grp = b.grp and record_time <= t"
    else:
        ends = f"select distinct grp, record_time as t from {rows}"
        placed = f"select a.*, t from {rows} a join ({ends}) b on a.grp = b.grp and t - record_time between 0 and 6000"
    options = ("" if a.is_ordered else f", grace=seconds({GRACE_S})") + ("" if emit == "close" else f', emit="{emit}"')
    call = f"{group}.window({kind}{options}){_aggregate_call(name, a, group, function, unrelated)}"
    is_revised = a.is_revised or a.may_idle or emit != "close"
    sql = _grouped(placed, _AGGREGATES[function][0])
    return a.then(
        call,
        sql,
        is_revised=is_revised,
        is_ordered=not is_revised,
        windows=a.windows + 1,
        has_ties=True,
        is_immediate=False,
    )


@operator(1, 3, function=["forward", "running_count", "running_sum", "await_silence"])
def process(name: str, a: Relation, function: str) -> Relation:
    return _processed(name, a.then('.group_by("g")', a.sql), function)


@operator(2, 1, function=["forward", "running_count"])
def cogroup(name: str, a: Relation, b: Relation, function: str) -> Relation:
    require(not b.is_table)
    call = f'.group_by("g").cogroup({b.python}.group_by("g"))'
    return _processed(name, _both(a, b).then(call, f"{a.sql} union all {b.sql}"), function)


@operator(1, 1, modulus=[2, 4])
def deduplicate(name: str, a: Relation, modulus: int) -> Relation:
    require(not a.is_table and a.is_ordered and not a.is_revised)
    # The id determines the record, so it does not matter which of two simultaneous ones is kept.
    call = f'.select(g=col("g").fill_null(0), v=col("v").fill_null(0) % {modulus}).with_key("g")'
    rows = f"select coalesce(g, 0) as g, coalesce(v, 0) % {modulus} as v, t from {a.sql}"
    sql = f"select g as k, min(t) as t, g, v, 0 as origin from ({rows}) group by g, v"
    return a.then(f'{call}.deduplicate("g", "v", within=seconds(1e8), name="{name}")', sql, is_immediate=False)


@operator(2, 2)
def merge(name: str, a: Relation, b: Relation) -> Relation:
    require(a.is_table == b.is_table)
    sides = [
        f"select k, t, g, coalesce(v, 0) as v, {index} as origin from {side.sql}" for index, side in enumerate((a, b))
    ]
    keys = Keys.MERGED if a.keys is b.keys is Keys.UNIQUE else Keys.AMBIGUOUS
    call = f'.map(as_row).merge({b.python}.map(as_row), name="{name}")'
    return _both(a, b).then(call, " union all ".join(sides), keys=keys)


@operator(2, 3, on=["k", "g"], how=_JOINS, bound=_BOUNDS)
def join_streams(name: str, a: Relation, b: Relation, on: str, how: str, bound: str) -> Relation:
    require(not a.is_table and not b.is_table)
    is_forever = bound == "ttl=None"
    require(not is_forever or (how == "inner" and a.is_immediate and b.is_immediate))  # else it has no event time
    both = _both(a, b)
    grace = "" if is_forever else f", grace=seconds({GRACE_S})"
    sql = f"""select coalesce(a.{on}, b.{on}) as k, greatest(a.t, b.t) as t, {_JOINED_SQL}, 0 as origin
        from {a.sql} a {_JOINS[how]} {b.sql} b on a.{on} = b.{on} and {_BOUNDS[bound]}"""
    # With `ttl`, results never become final if the join is outer, or if an input's records can be retracted.
    is_never_final = bound.startswith("ttl") and (how != "inner" or not (a.is_immediate and b.is_immediate))
    is_revised = both.is_revised or is_never_final or (how != "inner" and both.may_idle)
    call = _join_call(name, f"{b.python}, {bound}{grace}", on, how)
    return both.then(call, sql, is_ordered=False, is_revised=is_revised)


@operator(2, 5, on=["k", "g"], how=_JOINS)
def join_tables(name: str, a: Relation, b: Relation, on: str, how: str) -> Relation:
    require(on == "k" or how in ("inner", "left"))
    sql = f"""select coalesce(a.k, b.k) as k, coalesce(a.t, b.t) as t, {_JOINED_SQL}, coalesce(a.k, b.k) as origin
        from {_row_per_key(a)} a {_JOINS[how]} {_row_per_key(b)} b on a.{on} = b.k and a.t = b.t"""
    return _both(a, b).then(_join_call(name, b.python, on, how), sql, keys=Keys.UNIQUE)


@operator(2, 6, on=["k", "g"], how=["inner", "left"])
def look_up(name: str, a: Relation, b: Relation, on: str, how: str) -> Relation:
    return a.then(_join_call(name, b.python, on, how), _lookup(a, b, on, how, on), is_ordered=False, is_immediate=False)


@operator(2, 1, kind=_FIXED_WINDOWS, function=['sum("v")', 'count_distinct("v")'], how=["inner", "left"])
def look_up_windows(name: str, a: Relation, b: Relation, kind: str, function: str, how: str) -> Relation:
    b = window(f"{name}-windows", b, kind, '.group_by("g")', function, "", "close")
    require(not a.is_table and not a.is_revised and not b.is_revised)
    sql = f"""select a.g as k, a.t, {_JOINED_SQL}, 0 as origin
        from {a.sql} a asof {_JOINS[how]} {b.sql} b on a.g = b.k and a.t >= b.t"""
    return a.then(_join_call(name, b.python, "g", how), sql, is_ordered=False, is_immediate=False)


@operator(1, 1, topic=TABLE_TOPICS, value=_TYPES, on=["k", "g"], how=["inner", "left"])
def join_global(name: str, a: Relation, topic: str, value: str, on: str, how: str) -> Relation:
    b = source(topic, value)
    b = replace(b, python=b.python.replace("app.table", "app.global_table"))
    if a.is_table:
        return join_tables(name, a, b, on, how)
    return a.then(_join_call(name, b.python, on, how), _lookup(a, b, on, how, "k"))


def _lookup(a: Relation, b: Relation, on: str, how: str, key: str) -> str:
    # An early result has a time in the future, for which the table may still get rows.
    require(not a.is_table and not a.is_revised and b.is_ordered)
    rows = _row_per_key(b).replace(INSTANTS, f"(select distinct t from {a.sql})")
    return f"""select a.{key} as k, a.t, {_JOINED_SQL}, 0 as origin
        from {a.sql} a {_JOINS[how]} {rows} b on a.{on} = b.k and a.t = b.t"""


def _join_call(name: str, other: str, on: str, how: str) -> str:
    field = ', on="g"' if on == "g" else ""
    return f'.join({other}{field}, how="{how}", prefix="r_", name="{name}"){_JOINED}'


def _row_per_key(table: Relation) -> str:
    require(table.is_table and table.keys is not Keys.AMBIGUOUS)
    if table.keys is Keys.UNIQUE:
        return table.sql
    visible = f"from {table.sql} qualify origin = max(origin) over (partition by k, t)"
    return f"(select k, t, g, v, k as origin from ({visible}))"


def _both(a: Relation, b: Relation) -> Relation:
    return replace(
        a,
        is_ordered=a.is_ordered and b.is_ordered,
        is_revised=a.is_revised or b.is_revised,
        windows=max(a.windows, b.windows),
        has_ties=True,
        is_immediate=False,
    )


def _aggregate_call(name: str, a: Relation, group: str, function: str, unrelated: str, more: str = "") -> str:
    require(not function.startswith(("first", "last")) or not (a.is_table or a.has_ties))
    return f'.aggregate("{name}", {unrelated}v={function}{more}){_AGGREGATES[function][1]}{_GROUPS[group][1]}'


def _table(a: Relation, call: str, group: str, value: str) -> Relation:
    if a.is_table:
        rows = f"select {group} as grp, v, t from {a.sql}"
    else:
        rows = f"select {group} as grp, v, i.t, a.t as record_time from {a.sql} a join {INSTANTS} i on a.t <= i.t"
    return a.then(call, _grouped(rows, value), is_table=True, keys=Keys.UNIQUE, is_revised=False)


def _grouped(rows: str, value: str) -> str:
    return f"""select grp as k, t, grp as g, ({value})::bigint as v, grp as origin
        from ({rows}) where grp is not null group by grp, t"""


def _processed(name: str, grouped: Relation, function: str) -> Relation:
    require(not grouped.is_table and not grouped.is_revised)
    require(function == "forward" or grouped.is_ordered)
    require(function in ("forward", "running_count") or not grouped.has_ties)
    value = {"forward": "v", "running_sum": "sum(coalesce(v, 0)) over w"}.get(function, "row_number() over w")
    rows = f"""select g, t, ({value})::bigint as v, lead(t) over w as next_time
        from {grouped.sql} where g is not null window w as (partition by g order by t)"""
    time = "t"
    condition = "true"
    timer = ""
    if function == "await_silence":
        time = f"t + {SILENCE_MS}"
        timer = ", on_timer=report_silence"
        condition = f"coalesce(next_time >= {time}, true)"
    sql = f"select g as k, {time} as t, g, v, 0 as origin from ({rows}) where {condition}"
    return grouped.then(f'.process("{name}", {function}{timer}, state=int, value=Row)', sql, is_immediate=False)
