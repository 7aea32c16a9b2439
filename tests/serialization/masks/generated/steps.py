"""Random steps of stream programs, each with a model of where it may put the masked value.

Every column is text, so that any step can follow any other. The model errs on the side of `secret`, because it is
used only to find needless masks.
"""

from dataclasses import dataclass, replace
from datetime import timedelta

import msgspec

from moldau import streams
from moldau.streams import col, header, lit, record_key, when

MINUTE = timedelta(minutes=1)
NAMES = ("a", "b", "c", "d", "email", "city")  # a name is often reused for another column's values
HEADER = "note"
LOOKUP = "lookup"  # a table with the masked column, which any program may join
LOOKUP_KEY = "1"


@dataclass(frozen=True)
class Shape:
    """The model of some records. With `is_opaque`, as after a function, no column is known to be public."""

    columns: tuple[str, ...]
    secret: frozenset[str]
    is_key_secret: bool = False
    is_opaque: bool = False

    @property
    def public(self):
        return [] if self.is_opaque else [name for name in self.columns if name not in self.secret]

    def having(self, columns, **changes):
        """Return the shape with other columns, given as a dict that says whether each is secret."""
        secret = frozenset(name for name, is_secret in columns.items() if is_secret)
        return replace(self, columns=tuple(columns), secret=secret, **changes)

    def as_dict(self, prefix=""):
        return {prefix + name: name in self.secret for name in self.columns}


class Person(msgspec.Struct):
    contact: str = msgspec.field(name="email")
    town: str = msgspec.field(name="city")


class Longest:
    def create(self) -> str:
        return ""

    def add(self, state, value):
        return max(state, value or "", key=len)

    merge = add

    def result(self, state) -> str:
        return state


def text(name):
    return col(name, str)


def field(value, name):
    return value.get(name) if isinstance(value, dict) else getattr(value, name)


class Steps:
    """Adds random steps to one program. Each step takes a stream and its shape, and returns the next two."""

    def __init__(self, rng, app):
        self.rng = rng
        self.app = app
        self.chosen = []
        self.side_outputs = []

    def add(self, stream, shape):
        step = self.rng.choice(_WITH_FUNCTIONS if self.rng.random() < 0.25 else _WITHOUT_FUNCTIONS)
        self.chosen.append(step.__name__)
        stream, shape = step(self, stream, shape)
        return stream, replace(shape, is_opaque=True) if step in _WITH_FUNCTIONS else shape

    def column(self, shape):
        """Pick a column. Secret ones are preferred, so that the mark reaches the end of most chains."""
        return self.rng.choice([*shape.columns, *sorted(shape.secret)])

    def _name(self):
        return f"step{len(self.chosen)}"

    def _expression(self, shape):
        """Return a text expression, and whether it is secret."""
        one, other = self.column(shape), self.column(shape)
        is_secret = one in shape.secret
        either = is_secret or other in shape.secret
        return self.rng.choice(
            [
                (text(one), is_secret),
                (text(one).str.to_uppercase(), is_secret),
                (text(one).str.slice(1), is_secret),
                (text(one).str.split("@").list.get(0), is_secret),
                (text(one) + text(other), either),
                (text(one).fill_null(text(other)), either),
                (when(text(one).is_null()).then("none").otherwise(text(other)), either),
                (record_key(), shape.is_key_secret),
                (header(HEADER), True),
            ]
        )

    def _computed(self, shape, count):
        """Return some expressions by name, and whether each is secret."""
        pairs = {name: self._expression(shape) for name in self.rng.sample(NAMES, count)}
        return {name: pair[0] for name, pair in pairs.items()}, {name: pair[1] for name, pair in pairs.items()}

    def _typed(self, stream, shape):
        return stream.select(**{name: text(name) for name in shape.columns}) if self.rng.random() < 0.6 else stream

    def select(self, stream, shape):
        computed, columns = self._computed(shape, 3)
        kept = [name for name in [self.column(shape)] if name not in computed]
        return stream.select(*kept, **computed), shape.having(columns | {name: name in shape.secret for name in kept})

    def with_columns(self, stream, shape):
        computed, columns = self._computed(shape, 2)
        return stream.with_columns(**computed), shape.having(shape.as_dict() | columns)

    def with_key(self, stream, shape):
        key, is_secret = self._expression(shape)
        return stream.with_key(key), replace(shape, is_key_secret=is_secret)

    def branch_and_merge(self, stream, shape):
        name = self.column(shape)
        left, right = stream.branch(text(name).str.contains("1"))
        copied, is_secret = self._expression(shape)
        if self.rng.random() < 0.5:  # only dicts can be merged if their fields differ
            right, _ = self.rng.choice([self.over, self.look_up, self.with_columns])(right, shape)
            return left.merge(right, name=f"{self._name()}-merge"), replace(shape, is_opaque=True)
        merged = left.with_columns(**{name: text(name)}).merge(right.with_columns(**{name: copied}), name=self._name())
        return merged, shape.having(shape.as_dict() | {name: is_secret or name in shape.secret})

    def explode(self, stream, shape):
        name = self.column(shape)
        items = stream.with_columns(items=text(name).str.split("@")).explode("items")
        return items.select(a=text("value")), shape.having({"a": name in shape.secret})

    def failing_cast(self, stream, shape):
        name = self.column(shape)
        number = when(text(name).str.contains("2")).then(text(name)).otherwise("0").cast(int)
        return stream.with_columns(d=number.cast(str)), shape.having(shape.as_dict() | {"d": name in shape.secret})

    def deduplicate(self, stream, shape):
        unique = stream.deduplicate(text(self.column(shape)), within=MINUTE, name=self._name())
        return unique, replace(shape, is_key_secret=True)

    def store(self, stream, shape):
        if self.rng.random() < 0.5:
            stream.keep_recent(self._name(), timedelta(days=1))
            return stream, shape
        return stream.materialize(self._name(), key=[self.column(shape)]), replace(shape, is_key_secret=True)

    def aggregate(self, stream, shape):
        key, is_key_secret = self._expression(shape)
        value, is_secret = self._expression(shape)
        grouped = stream.group_by(a=key)
        is_windowed = self.rng.random() < 0.4
        if is_windowed:
            window = self.rng.choice([streams.tumbling, streams.session, streams.sliding])(MINUTE)
            grouped = grouped.window(window, revise_for=timedelta(0))
        single = self.rng.choice([streams.max, streams.min, streams.first, streams.last])(value)
        several = self.rng.choice([streams.collect(value), streams.last(value, n=2), streams.top(2, value)])
        counted = self.rng.choice([streams.count(), streams.count(value), streams.count_distinct(value)])
        table = grouped.aggregate(self._name(), b=single, c=several, d=counted)
        if is_windowed and self.rng.random() < 0.5:
            self.side_outputs.append(table.late)
        else:
            self.side_outputs.append(table)
        result = table.select("a", "b", c=col("c").list.get(0), d=col("d").cast(str))
        columns = {"a": is_key_secret, "b": is_secret, "c": is_secret, "d": False}
        return result, shape.having(columns, is_key_secret=is_key_secret)

    def over(self, stream, shape):
        value, is_secret = self._expression(shape)
        function = self.rng.choice([streams.lag(value), streams.lead(value), streams.running(streams.max(value))])
        stream = self._typed(stream, shape)
        added = f"{self.app.name}_{self._name()}"
        result = stream.over(self._name(), {added: function}, group_by=[self.column(shape)])
        return result, shape.having(shape.as_dict() | {added: is_secret}, is_key_secret=True)

    def look_up(self, stream, shape):
        read = self.rng.choice([self.app.table, self.app.global_table])
        value, names = self.rng.choice([(Person, ("contact", "town")), (dict, ("email", "city"))])
        prefix = self.rng.choice(["", "its_"])
        referring = self._typed(stream, shape).with_columns(ref=lit(LOOKUP_KEY))
        joined = referring.join(read(LOOKUP, value=value), on="ref", prefix=prefix, name=self._name())
        added = {prefix + names[0]: True, prefix + names[1]: prefix + names[1] in shape.secret}
        return joined, shape.having(shape.as_dict() | added)

    def join(self, stream, shape):
        name, copied = self.column(shape), self.column(shape)
        left = self._typed(stream, shape)
        is_whole = self.rng.random() < 0.4
        right = stream if is_whole else stream.select(**{f"k{self._name()}": text(name), "v": text(copied)})
        prefix = self.rng.choice([f"{self._name()}_"] if is_whole else ["", "other_"])
        options = {"right_on": name if is_whole else f"k{self._name()}", "prefix": prefix, "name": self._name()}
        match self.rng.choice(["within", "current", "asof"]):
            case "within":
                joined = left.join(right, on=name, within=MINUTE, how=self.rng.choice(["inner", "outer"]), **options)
            case "current":
                joined = left.join_current(right, on=name, how=self.rng.choice(["inner", "left"]), **options)
            case _:
                joined = left.join_asof(right, on=name, **options)
        added = shape.as_dict(prefix) if is_whole else {f"{prefix}v": copied in shape.secret}
        return joined, shape.having(shape.as_dict() | added, is_key_secret=True)

    def query(self, stream, shape):
        query, result = self.sql_query("t", shape)
        typed = stream.select(**{name: text(name) for name in shape.columns})
        return self.app.sql(query, tables={"t": typed}, name=self._name()), result

    def sql_query(self, table, shape):
        """Return a query of a table, and the shape of its result."""
        x, y, z = (self.column(shape) for _ in range(3))
        form = self.rng.choice(_SQL_EXPRESSIONS)
        query, reads = self.rng.choice(_QUERIES)
        query = query.format(t=table, x=f'"{x}"', y=f'"{y}"', z=f'"{z}"', e=form.format(f'"{y}"'))
        self.chosen.append(query)
        known = {"x": x in shape.secret, "y": y in shape.secret, "z": z in shape.secret, "k": shape.is_key_secret}
        columns = {name: any(known.get(read, True) for read in letters) for name, letters in reads.items()}
        return query, shape.having(columns, is_key_secret=True)

    def map_to_dict(self, stream, shape):
        one, other = self.column(shape), self.column(shape)

        def swap(value):
            return {"city": field(value, one), "a": str(field(value, other)).encode().hex()}

        async def swap_later(value):
            return swap(value)

        async def swap_all(values):
            return [swap(value) for value in values]

        match self.rng.choice(["map", "flat", "async", "batches"]):
            case "map":
                result = stream.map(swap, value=dict)
            case "flat":
                result = stream.flat_map(lambda value: [swap(value)], value=dict)
            case "async":
                result = stream.map(swap_later, value=dict, name=self._name())
            case _:
                result = stream.map_batches(swap_all, value=dict, size=1, name=self._name())
        return result, shape.having({"city": one in shape.secret, "a": other in shape.secret})

    def map_to_class(self, stream, shape):
        name = self.column(shape)
        people = stream.map(lambda value: Person("none", str(field(value, name))), value=Person)
        self.side_outputs.append(people)
        return people.select("contact", "town"), shape.having({"contact": False, "town": name in shape.secret})

    def map_column(self, stream, shape):
        name = self.column(shape)
        copied = streams.map_columns(lambda column: column, text(name), returns=str)
        return stream.with_columns(c=copied), shape.having(shape.as_dict() | {"c": name in shape.secret})

    def map_record(self, stream, shape):
        name = self.column(shape)
        place = self.rng.choice(["key", "header"])

        def move(record):
            if place == "key":
                record.key = str(field(record.value, name))
            else:
                record.set_header(HEADER, str(field(record.value, name)))
            return record

        return stream.map_record(move), shape

    def key_function(self, stream, shape):
        name = self.column(shape)
        return stream.with_key(lambda value: str(field(value, name))), shape

    def failing_function(self, stream, shape):
        def check(value):
            if "3@" in str(value):
                raise ValueError(f"cannot use {value}")
            return True

        return self.rng.choice([stream.filter, stream.peek])(check), shape

    def reduce(self, stream, shape):
        grouped = self._typed(stream, shape).group_by(g=self._expression(shape)[0])
        return grouped.reduce(self._name(), lambda _, value: value), shape

    def accumulate(self, stream, shape):
        value, is_secret = self._expression(shape)
        table = stream.group_all().aggregate(self._name(), a=streams.accumulate(Longest(), value))
        return table, shape.having({"a": is_secret})

    def process(self, stream, shape):
        name = self.column(shape)
        source = self.rng.choice(["value", "key", "record_key", "headers"])

        def remember(value, context):
            context.state = str(field(value, name) if source == "value" else getattr(context, source))
            context.emit({"b": context.state})

        grouped = stream.group_by(g=self._expression(shape)[0])
        return grouped.process(self._name(), remember, state=str, value=dict), shape.having({"b": True})


_WITHOUT_FUNCTIONS = (
    *(Steps.select, Steps.with_columns, Steps.with_key, Steps.aggregate) * 2,
    Steps.branch_and_merge,
    Steps.explode,
    Steps.failing_cast,
    Steps.deduplicate,
    Steps.store,
    Steps.over,
    Steps.look_up,
    Steps.join,
    Steps.query,
)
_WITH_FUNCTIONS = (
    Steps.map_to_dict,
    Steps.map_to_class,
    Steps.map_column,
    Steps.map_record,
    Steps.key_function,
    Steps.failing_function,
    Steps.reduce,
    Steps.accumulate,
    Steps.process,
)
_SQL_EXPRESSIONS = (
    "{}",
    "upper({})",
    "substr({}, 2)",
    "'<' || {}",
    "split_part({}, '@', 1)",
    "coalesce({}, 'none')",
    "regexp_replace({}, '@.*', '')",
    "CASE WHEN {0} LIKE '%2@%' THEN CAST(CAST({0} AS BIGINT) AS TEXT) ELSE {0} END",
)
# Each query comes with what its columns read: the columns x, y and z, the key k, or something else. `e` reads y.
_QUERIES = (
    ("SELECT {x} AS a, {e} AS b, {z} AS city FROM {t}", {"a": "x", "b": "y", "city": "z"}),
    ("SELECT {e} AS email, _key AS b FROM {t} WHERE {x} IS NOT NULL", {"email": "y", "b": "k"}),
    ("SELECT {x} AS a, _headers['note'] AS b FROM {t}", {"a": "x", "b": "?"}),
    ("SELECT {x} AS a, max({e}) AS b, count({z})::TEXT AS c FROM {t} GROUP BY ALL", {"a": "x", "b": "y", "c": ""}),
    ("SELECT count(DISTINCT {z})::TEXT AS a FROM {t} GROUP BY {x}", {"a": ""}),
    ("SELECT string_agg({e}, ',') AS a, arg_max({x}, {z}) AS b FROM {t}", {"a": "y", "b": "xz"}),
    ("SELECT {x} AS a, max({e}) FILTER ({z} <> '') AS b FROM {t} GROUP BY ROLLUP ({x})", {"a": "x", "b": "yz"}),
    ("SELECT DISTINCT {x} AS a, {e} AS b FROM {t}", {"a": "x", "b": "y"}),
    ("SELECT DISTINCT ON ({z}) {x} AS a, {e} AS b FROM {t} ORDER BY {z}, {x}", {"a": "x", "b": "y"}),
    ("SELECT {x} AS a, {e} AS b FROM {t} ORDER BY {z} LIMIT 3", {"a": "x", "b": "y"}),
    ("SELECT {x} AS a, {y} AS b FROM {t} UNION ALL SELECT {z}, {y} FROM {t}", {"a": "xz", "b": "y"}),
    ("SELECT {x} AS a FROM {t} UNION SELECT {e} FROM {t}", {"a": "xy"}),
    ("SELECT {x} AS a FROM {t} INTERSECT SELECT {e} FROM {t}", {"a": "xy"}),
    ("SELECT {x} AS a, unnest(string_split({y}, '@')) AS b FROM {t}", {"a": "x", "b": "y"}),
    ("SELECT {x} AS a, lag({e}) OVER (ORDER BY {z}) AS b FROM {t}", {"a": "x", "b": "y"}),
    ("SELECT {x} AS a, max({e}) OVER (PARTITION BY {z}) AS b FROM {t}", {"a": "x", "b": "y"}),
    ("SELECT {e} AS a FROM {t} QUALIFY row_number() OVER (PARTITION BY {x} ORDER BY {z}) = 1", {"a": "y"}),
    ("SELECT l.{x} AS a, r.{y} AS b FROM {t} l LEFT JOIN {t} r ON l.{z} = r.{z}", {"a": "x", "b": "y"}),
    ("SELECT {x} AS a, (SELECT max({e}) FROM {t}) AS b FROM {t}", {"a": "x", "b": "y"}),
    ("SELECT {x} AS a FROM {t} WHERE {z} IN (SELECT {z} FROM {t} WHERE {y} <> '')", {"a": "x"}),
    (
        "SELECT {x} AS a, max({e}) AS b FROM tumble({t}, _timestamp, INTERVAL '1 minute') GROUP BY window_start, {x}",
        {"a": "x", "b": "y"},
    ),
)
