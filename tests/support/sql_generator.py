"""Random queries over the tables of `sql_views`. Each has one right answer, because every order breaks its ties."""

import re
from itertools import count
from typing import NamedTuple

COLUMNS = {
    "bids": {"int": ["price", "seq"], "text": ["item"], "float": ["rate"], "decimal": ["fee"], "time": ["placed"]},
    "asks": {"int": ["amount", "seq"], "text": ["item"], "time": ["placed"]},
    "items": {"int": ["stock"], "text": ["id", "seller"], "decimal": ["cost"]},
    "sellers": {"int": ["rating"], "text": ["name", "country"]},
}
CONSTANTS = {
    "int": ["0", "1", "2", "(-3)", "NULL::INT"],
    "text": ["'a'::TEXT", "'ann'::TEXT", "''::TEXT"],
    "float": ["0.5::DOUBLE", "(-2.5)::DOUBLE"],
    "decimal": ["1.25", "(-0.5)"],
    "time": ["TIMESTAMPTZ '2024-03-31 03:00:00'"],
    "bool": ["true"],
}
# Floats stay multiples of a power of two, so that their sums do not depend on the order.
EXPRESSIONS = {
    "int": "$int + $int; $int - $int; $int * $int; -($int); $int // 2; $int % 3; $int // nullif($int, 0); abs($int);"
    "length($text); ($decimal)::BIGINT; TRY_CAST($float AS INT); hour($time); coalesce($int, $int);"
    "greatest($int, $int); CASE WHEN $bool THEN $int END; day($time AT TIME ZONE 'America/St_Johns')",
    "text": "upper($text); $text || $text; concat($text, $int); ($decimal)::TEXT; substr($text, ($int % 3)::INT, 2);"
    "strftime($time, '%H:%M'); nullif($text, 'a'); if($bool, $text, $text); json_object('k', $text) ->> 'k'",
    "float": "$int / 4; $float + $float; $float * $int; round($float); floor($float); ($int % 2) / 0",
    "decimal": "$decimal + $int; $decimal * 0.5; round($decimal, 1); round($decimal); coalesce($decimal, $decimal)",
    "time": "$time + INTERVAL '1 day'; $time - INTERVAL 90 SECONDS; date_trunc('day', $time);"
    "date_trunc('minute', $time)",
    "bool": "$int < $int; $int = $decimal; $float >= $float; $text <> $text; $time > $time; $text IS NULL; NOT $bool;"
    "$bool AND $bool; $bool OR $bool; $int IN (1, 2, 5); $int NOT IN (0, $int); $int BETWEEN 0 AND $int;"
    "$text LIKE '%a%'; $int IS DISTINCT FROM $int; $int IS NOT NULL",
}
AGGREGATES = {
    "int": "count(*); count($text); count(DISTINCT $int); sum($int); sum(DISTINCT $int); min($int); max($int)",
    "text": "min($text); max($text)",
    "float": "sum($float); max($float); min($float)",
    "decimal": "sum($decimal); max($decimal)",
    "time": "max($time)",
    "bool": "bool_or($bool); bool_and($bool)",
}
KINDS = ["int", "int", "int", "text", "text", "float", "decimal", "time", "bool"]


class Rows(NamedTuple):
    """`sql` can follow FROM. `columns` has the names for each kind of value."""

    sql: str
    columns: dict


def for_duckdb(query):
    """With the window macros of `sql_views.database`."""
    return re.sub(r"\bhop\((\w+), placed", r"hopped('\1'", re.sub(r"\btumble\((\w+), placed", r"tumbled('\1'", query))


class QueryGenerator:
    def __init__(self, rng):
        self._rng = rng
        self._numbers = count()

    def query(self, depth):
        return f"SELECT * FROM {self._rows(depth).sql}"

    def expression(self, kind, columns, depth=2):
        if depth > 0 and (self._rng.random() < 0.5 or not columns.get(kind)):
            return f"({self._filled(EXPRESSIONS[kind], columns, depth - 1)})"
        return self._rng.choice(columns[kind] if columns.get(kind) and self._rng.random() < 0.9 else CONSTANTS[kind])

    def _filled(self, templates, columns, depth=1):
        template = self._rng.choice(templates.split(";")).strip()
        return re.sub(r"\$(\w+)", lambda found: self.expression(found[1], columns, depth), template)

    def _sometimes(self, templates, columns):
        return self._filled(templates, columns) if self._rng.random() < 0.3 else ""

    def _rows(self, depth):
        if depth <= 0:
            return self._table(self._rng.choice(list(COLUMNS)))
        forms = [self._projection, self._grouping, self._grouping, self._join, self._join, self._ranking]
        forms += [self._running, self._set_operation, self._subquery, self._windows, self._timed_join]
        forms += [self._comma_join, self._subtotals]
        return self._rng.choice(forms)(depth - 1)

    def _table(self, name, sql=""):
        return self._aliased(sql or name, COLUMNS[name])

    def _aliased(self, sql, columns):
        alias = f"t{next(self._numbers)}"
        return Rows(f"{sql} {alias}", {kind: [f"{alias}.{each}" for each in names] for kind, names in columns.items()})

    def _items(self, columns, kinds=None):
        kinds = ["int", "text", self._rng.choice(KINDS)] if kinds is None else kinds
        return [(kind, self.expression(kind, columns)) for kind in kinds]

    def _select(self, items, rest, head="SELECT"):
        columns = {}
        for number, (kind, _) in enumerate(items):
            columns.setdefault(kind, []).append(f"c{number}")
        listed = ", ".join(f"{value} AS c{number}" for number, (_, value) in enumerate(items))
        return self._aliased(f"({head} {listed} FROM {rest})", columns)

    def _projection(self, depth):
        sql, columns = self._rows(depth)
        head = self._rng.choice(["SELECT", "SELECT", "SELECT DISTINCT"])
        return self._select(self._items(columns), f"{sql} {self._sometimes('WHERE $bool', columns)}", head)

    def _grouping(self, depth):
        return self._grouped(self._rows(depth), [])

    def _windows(self, _depth):
        name = self._rng.choice(["bids", "asks"])
        call = self._rng.choice([f"tumble({name}, placed", f"hop({name}, placed, INTERVAL '20 seconds'"])
        bound = self._rng.choice(["window_start", "window_end"])
        return self._grouped(self._table(name, f"{call}, INTERVAL '1 minute')"), [("time", bound)])

    def _grouped(self, rows, groups):
        sql, columns = rows
        items = groups + self._items(columns, self._rng.sample(KINDS, self._rng.randrange(3)))
        for kind in "int", self._rng.choice(KINDS):
            items.append(
                (kind, f"{self._filled(AGGREGATES[kind], columns)} {self._sometimes('FILTER ($bool)', columns)}")
            )
        having = self._sometimes("HAVING count(*) > 1; HAVING sum($int) < 5", columns)
        return self._select(items, f"{sql} {self._sometimes('WHERE $bool', columns)} GROUP BY ALL {having}")

    def _equality(self, left, right):
        kind = self._rng.choice(["int", "text"])
        operator = self._rng.choice(["=", "=", "=", "IS NOT DISTINCT FROM"])
        return f"{self.expression(kind, left.columns, 0)} {operator} {self.expression(kind, right.columns, 0)}"

    def _sides(self, depth):
        other = self._values() if self._rng.random() < 0.25 else self._rows(depth - 1)
        return self._rng.sample([self._rows(depth), other], 2)

    def _values(self):
        rows = ", ".join(self._filled("($int, $text)", {}, 0) for _ in range(self._rng.randint(1, 4)))
        return self._aliased(f"(VALUES {rows})", {"int": ["col0"], "text": ["col1"]})

    def _comma_join(self, depth):
        tables = [*self._sides(depth), self._rows(0)]
        columns = {kind: [name for table in tables for name in table.columns.get(kind, [])] for kind in KINDS}
        forms = "{0}; {0}; ({0} AND $bool OR $bool AND {0})"
        links = [self._filled(forms.format(self._equality(table, tables[2])), columns) for table in tables[:2]]
        listed = ", ".join(table.sql for table in self._rng.sample(tables, 3))
        return self._select(self._items(columns), f"{listed} WHERE {' AND '.join(links)}")

    def _subtotals(self, depth):
        sql, columns = self._projection(depth)
        a, b = columns["int"][0], columns["text"][0]
        sets = self._rng.choice([f"ROLLUP ({a}, {b})", f"{a}, CUBE ({b})", f"GROUPING SETS ({a}, {b}, ())"])
        totals = [("int", self._filled(AGGREGATES["int"], columns)), ("int", f"grouping({b}, {a})")]
        return self._select([("int", a), ("text", b), *totals], f"{sql} GROUP BY {sets}")

    def _join(self, depth):
        left, right = self._sides(depth)
        return self._joined(left, right, self._equality(left, right))

    def _timed_join(self, _depth):
        left, right = self._table("bids"), self._table("asks")
        (ours,) = left.columns["time"]
        (theirs,) = right.columns["time"]
        same = self._equality(left, right)
        if self._rng.random() < 0.7:
            near = f"{theirs} > {ours} - INTERVAL 20 SECONDS AND {theirs} <= {ours} + INTERVAL 1 MINUTE"
            return self._joined(left, right, f"{same} AND {near}")
        join = f"ASOF {self._rng.choice(['', 'LEFT'])} JOIN {right.sql} ON {ours} >= {theirs}"
        same = f"{left.columns['text'][0]} = {right.columns['text'][0]}"
        return self._select([*self._items(left.columns), ("time", theirs)], f"{left.sql} {join} AND {same}")

    def _joined(self, left, right, condition):
        kind = self._rng.choice(["INNER", "INNER", "LEFT", "LEFT", "RIGHT", "FULL", "SEMI", "ANTI"])
        both = {each: left.columns.get(each, []) + right.columns.get(each, []) for each in KINDS}
        columns = left.columns if kind in ("SEMI", "ANTI") else both
        rest = f"{condition} {self._sometimes('AND $bool', both)} {self._sometimes('WHERE $bool', columns)}"
        return self._select(self._items(columns), f"{left.sql} {kind} JOIN {right.sql} ON {rest}")

    def _order(self, columns, *, is_total=True):
        names = [name for each in columns.values() for name in each]
        chosen = self._rng.sample(names, len(names) if is_total else 1)
        return "ORDER BY " + ", ".join(name + self._rng.choice(["", "", " DESC", " NULLS FIRST"]) for name in chosen)

    def _over(self, columns, frame="", **order):
        partition = self._filled("PARTITION BY $text; PARTITION BY $time; PARTITION BY $int % 2;", columns, 0)
        return f"OVER ({partition} {self._order(columns, **order)} {frame})"

    def _ranking(self, depth):
        sql, columns = self._rows(depth)
        function = self._rng.choice(["row_number", "rank", "dense_rank", ""])
        most = self._rng.randint(1, 3)
        if not function:
            return self._select(self._items(columns), f"{sql} {self._order(columns)} LIMIT {most}")
        rank = f"{function}() {self._over(columns, is_total=function == 'row_number')}"
        items = self._items(columns) + [("int", rank)] * self._rng.randrange(2)
        return self._select(items, f"{sql} QUALIFY {rank} {self._rng.choice(['<=', '<=', '='])} {most}")

    def _running(self, depth):
        sql, columns = self._rows(depth)
        call = self._filled("lag($int); lead($int, 2); sum($int); count($text); max($int)", columns)
        frame = "" if call.startswith("l") else self._rng.choice(["", "ROWS 2 PRECEDING"])
        over = self._over(columns, frame, is_total=bool(frame) or call.startswith("l"))
        return self._select([*self._items(columns), ("int", f"{call} {over}")], sql)

    def _set_operation(self, depth):
        left, right = self._sides(depth)
        kinds = self._rng.sample(KINDS, 2)
        operation = self._rng.choice(["UNION ALL", "UNION ALL", "UNION", "EXCEPT", "INTERSECT"])
        others = ", ".join(value for _, value in self._items(right.columns, kinds))
        return self._select(
            self._items(left.columns, kinds), f"{left.sql} {operation} SELECT {others} FROM {right.sql}"
        )

    def _subquery(self, depth):
        outer, inner = self._sides(depth)
        rows = f"FROM {inner.sql} " + self._rng.choice(["", f"WHERE {self._equality(inner, outer)}"])
        values = f"(SELECT {self.expression('int', inner.columns)} {rows})"
        total = f"(SELECT {self._filled(AGGREGATES['int'], inner.columns)} {rows})"
        forms = f"EXISTS {values}; NOT EXISTS {values}; $int IN {values}; $int NOT IN {values}; $int >= ALL {values}"
        condition = self._filled(f"{forms}; $int < {total}", outer.columns)
        if self._rng.random() < 0.5:
            return self._select([*self._items(outer.columns), ("bool", condition)], outer.sql)
        return self._select(self._items(outer.columns), f"{outer.sql} WHERE {condition}")


class ClockQueryGenerator(QueryGenerator):
    """Adds conditions on the clock, and lookups. `view_rows` ends three hours after the last of its events."""

    CONDITIONS = (
        "$time > now() - INTERVAL 182 MINUTES; $time + INTERVAL 182 MINUTES >= now(); ($time)::DATE = now()::DATE;"
        "$time >= date_trunc('day', now()); now() - INTERVAL 181 MINUTES > $time; epoch($time) > epoch(now()) - 10920;"
        "$time BETWEEN now() - INTERVAL 183 MINUTES AND now() - INTERVAL 181 MINUTES;"
        "($bool OR $time > now() - INTERVAL 182 MINUTES); ($time)::TIMESTAMP > now() - INTERVAL 182 MINUTES;"
        "$int < epoch_ms(now()) // 3600000 - 475513"
    )

    def _sometimes(self, templates, columns):
        if templates == "WHERE $bool" and self._rng.random() < 0.6:
            return f"WHERE {self._filled(self.CONDITIONS, columns)} {super()._sometimes('AND $bool', columns)}"
        if templates.startswith("HAVING"):
            templates += "; HAVING max($time) > now() - INTERVAL 181 MINUTES"
        return super()._sometimes(templates, columns)

    def _rows(self, depth):
        if depth > 0 or self._rng.random() < 0.4:
            return super()._rows(depth)
        sql, columns = self._table(self._rng.choice(["bids", "asks"]))
        if self._rng.random() < 0.5:
            table = self._table("items", "items FOR SYSTEM_TIME AS OF proctime()")
            condition = self._sometimes("AND $bool", self._rng.choice([columns, table.columns]))
            sql += f" {self._rng.choice(['', 'LEFT'])} JOIN {table.sql} ON item = id {condition}"
            columns = {kind: columns.get(kind, []) + table.columns.get(kind, []) for kind in KINDS}
        items = self._items(columns, ["int", "text", "time"])
        return self._select(items, f"{sql} {self._sometimes('WHERE $bool', columns)}")
