"""Reads a table's rows as texts or hashes for a comparison. Subclasses supply the SQL of each database.

Where possible, each statement covers a bounded range of rows. Each statement is its own read-only transaction.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import takewhile
from typing import Any, NamedTuple

from moldau.connect.verify.texts import Form, Texts

Query = Callable[[str], Iterator[Sequence[Any]]]  # streams the rows of a statement, in a transaction of its own
Checksum = tuple[int, int]  # the number of rows, and the sum of their hashes
CODE_POINTS = "code points"  # the order of a binary collation

_KEYS_PER_LOOKUP = 200


class Incomparable(Exception):
    """A table cannot be compared. The message has the cause and the next step."""


class Column(NamedTuple):
    """A column as the comparison reads it.

    `text` is the SQL that converts a value to text, with `{0}` for the value. Columns with the same `order` sort their
    values in the same way.
    """

    quoted: str
    form: Form
    text: str
    order: str
    type: str = ""  # the column's type or collation, as needed to write a literal
    is_float: bool = False

    @property
    def text_sql(self) -> str:
        return self.text.format(self.quoted)


class KeyRange(NamedTuple):
    """The keys that are greater than `low` and at most `high`. None means no bound."""

    low: Texts | None
    high: Texts | None


class TableReader(ABC):
    """Builds and runs the queries that read one table for a comparison.

    `relation` is the SQL after FROM, `key` is the primary key, and `condition` selects the rows to compare.
    """

    def __init__(
        self, query: Query, relation: str, columns: Mapping[str, Column], key: Sequence[str], estimated_rows: int
    ) -> None:
        self.query = query
        self.relation = relation
        self.columns = columns
        self.key = key
        self.estimated_rows = estimated_rows
        self.condition = "1 = 1"
        self.range_columns = list(takewhile(lambda name: columns[name].form is not Form.OTHER, key))

    @abstractmethod
    def literal(self, column: Column, text: str) -> str:
        """Convert a value from its text form to a SQL literal of the column's type."""

    @abstractmethod
    def string(self, text: str | None) -> str:
        """Return a SQL string literal, or NULL for None."""

    @abstractmethod
    def hash_sql(self, texts: Sequence[str]) -> str:
        """Return SQL that hashes these text expressions into a number, with the same result as `texts.digest`."""

    def select(self, expressions: Sequence[str], condition: str) -> str:
        """Return a SELECT of these expressions from the compared rows that match a condition."""
        return f"SELECT {', '.join(expressions)} FROM {self.relation} WHERE ({self.condition}\n) AND ({condition})"

    def hashes(self, identity: Sequence[str], texts: Sequence[str], condition: str) -> Iterator[Sequence[Any]]:
        """Query the key and the hash of each matching row.

        A result has the `identity` columns as text, and then the hash of the SQL expressions in `texts`.
        """
        keys = [self.columns[name].text_sql for name in identity]
        return self.query(self.select([*keys, self.hash_sql(texts)], condition))

    def checksum(self, texts: Sequence[str], condition: str) -> Checksum | None:
        """Return the number of matching rows and the sum of their hashes, or None if a row is too large to hash.

        A sum is used because equal rows would cancel each other with XOR.
        """
        # The huge LIMIT keeps the server from inlining the subquery, which would compute each hash twice.
        hashed = self.select([f"{self.hash_sql(texts)} AS row_hash"], condition) + f" LIMIT {2**62}"
        [(rows, hashes, total)] = self.query(f"SELECT count(*), count(row_hash), sum(row_hash) FROM ({hashed}) hashed")
        return (int(rows), int(total or 0)) if rows == hashes else None

    def pieces(self, rows: int) -> Iterator[str]:
        """Return conditions that together select each row once, in parts of about `rows` rows if possible."""
        if not self.range_columns:
            return self.keyless_pieces(rows)
        return (self.within(self.range_columns, key_range) for key_range in self.ranges(rows))

    def keyless_pieces(self, rows: int) -> Iterator[str]:
        """Yield conditions that divide a table without a usable key. By default, the table is read in one part."""
        del rows
        yield "1 = 1"

    def ranges(self, rows: int) -> Iterator[KeyRange]:
        """Yield adjacent key ranges of about `rows` rows each.

        The first and the last range are open-ended, so the ranges also cover keys that only the other database has.
        """
        columns = [self.columns[name] for name in self.range_columns]
        names = ", ".join(column.quoted for column in columns)
        texts = ", ".join(column.text_sql for column in columns)
        low: Texts | None = None
        while True:
            after = self.within(self.range_columns, KeyRange(low, None))
            last = f"SELECT {names} FROM {self.relation} WHERE {after} ORDER BY {names} LIMIT 1 OFFSET {rows - 1}"
            high = next(map(tuple, list(self.query(f"SELECT {texts} FROM ({last}) bound"))), None)
            # The range did not advance, because the key lost precision as text. Put all remaining rows in one range.
            if high == low:
                high = None
            yield KeyRange(low, high)
            if high is None:
                return
            low = high

    def can_search(self, names: Sequence[str], values: Texts | None) -> bool:
        """Return whether each text is a valid value of its column, so that a query can search for it."""
        pairs = zip(names, values or (), strict=False)
        return all(value is not None and self.columns[name].form.accepts(value) for name, value in pairs)

    def within(self, names: Sequence[str], key_range: KeyRange) -> str:
        """Return the SQL condition that selects a key range of these columns."""
        columns = [self.columns[name] for name in names]
        bounds = []
        for operator, bound in zip((">", "<="), key_range, strict=True):
            if bound is not None:
                values = [self.literal(column, str(value)) for column, value in zip(columns, bound, strict=True)]
                bounds.append(self.compared([column.quoted for column in columns], operator, values))
        return " AND ".join(bounds) or "1 = 1"

    def compared(self, names: Sequence[str], operator: str, values: Sequence[str]) -> str:
        """Return a SQL condition that compares the columns `names` with `values` as tuples."""
        return f"({', '.join(names)}) {operator} ({', '.join(values)})"

    def lookups(
        self, names: Sequence[str | None], identities: Collection[Texts], rows: int
    ) -> Iterator[tuple[str, Collection[Texts]]]:
        """Yield SQL conditions that find the rows with these identities.

        An identity is a tuple of values that identifies a row. `names` has the column name for each position in these
        tuples, or None if the column is unknown. Each condition is yielded with the identities that it searches for. A
        condition may also select other rows.
        """
        searchable = {
            name: index
            for index, name in enumerate(names)
            if name is not None
            and self.columns[name].form is not Form.OTHER
            and all(parts[index] is None or self.can_search([name], (parts[index],)) for parts in identities)
        }
        indexed = list(takewhile(searchable.__contains__, self.key))
        # Spell out each composite key. One IN list per column would make the server try all combinations.
        if len(indexed) > 1:
            listed = list(identities)
            for start in range(0, len(listed), _KEYS_PER_LOOKUP):
                batch = listed[start : start + _KEYS_PER_LOOKUP]
                keys = (" AND ".join(self._among(name, {key[searchable[name]]}) for name in indexed) for key in batch)
                yield " OR ".join(keys), set(batch)
        elif searchable:
            lists = (self._among(name, {key[searchable[name]] for key in identities}) for name in indexed or searchable)
            yield " AND ".join(lists), identities
        else:
            yield from ((piece, identities) for piece in self.pieces(rows))

    def _among(self, name: str, values: Collection[str | None]) -> str:
        """Return the SQL condition that a column has one of these values. None stands for NULL."""
        column = self.columns[name]
        listed = ", ".join(self.literal(column, value) for value in values if value is not None)
        terms = [f"{column.quoted} IN ({listed})"] * bool(listed) + [f"{column.quoted} IS NULL"] * (None in values)
        return f"({' OR '.join(terms)})"
