"""Turns the rows that an operator stores as JSON into the values of a batch. A row is decoded only on demand."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from moldau.streams.columnar.batch import LazyValues
from moldau.streams.columnar.serde import Broken, ValueSerde
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.errors import StateMismatch


class EncodedRows:
    """Reads the encoded rows of the table `name`. A row that is None stands for the missing side of a join."""

    def __init__(self, name: str, value_type: ValueType, is_external: bool = False) -> None:
        self._name = name
        self._serde = ValueSerde(value_type, is_external=is_external)

    def decode(self, rows: Sequence[bytes | None]) -> list[Any]:
        """Return the value of each row. Raise StateMismatch if a row has another type."""
        present = [row for row in rows if row is not None]
        try:
            values = self._serde.decode(present)
        except Broken as error:
            raise StateMismatch(self._name, f"a stored value has another type: {error}") from None
        decoded = iter(values)
        return values if len(values) == len(rows) else [None if row is None else next(decoded) for row in rows]

    def lazy(self, rows: Sequence[bytes | None]) -> LazyValues:
        """Return the values of the rows without decoding them yet."""
        return LazyValues(lambda at: self.decode([rows[index] for index in at]), len(rows))


def joined_values(
    left: LazyValues,
    right: LazyValues,
    sides: tuple[ValueType, ValueType],
    result: ValueType,
    combine: Callable[[Any, Any], Any],
) -> LazyValues:
    """Return the results of a join. The Struct `result` has the left side's fields, and then the right side's."""
    assert len(result.schema) == len(sides[0].schema) + len(sides[1].schema)
    return LazyValues(lambda at: list(map(combine, left.decode(at), right.decode(at))), left.size)
