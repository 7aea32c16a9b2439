"""The typed reader of keyed JSON rows agrees with the general reader, or leaves the row to it."""

import random

import duckdb
import pytest

from moldau.serialization.changes.payloads import json_payload
from moldau.streams.columnar.serde import to_json
from moldau.streams.sql.topics.rows import SqlRows
from tests.support.scale import seed_range

CELLS = {
    "TINYINT": ["0", "-0", "1", "-128", "127", "128"],
    "BIGINT": ["1", "9223372036854775807", "-9223372036854775808", "9223372036854775808"],
    "DOUBLE": ["1", "-0", "-0.0", "0.1", "1e400", "1e-400", "9007199254740993", "0.12345678901234567890", '"NaN"'],
    "VARCHAR": ['"1"', '""', r'"\u00e9\n"', r'"\ud800"', r'"\u0000"'],
    "BOOLEAN": ["true", "false"],
}
ANY_CELL = ["null", "[]", "{}", *(cell for cells in CELLS.values() for cell in cells)]


@pytest.mark.parametrize("seed", seed_range("keyed_json_seeds", test=20, prove=500))
def test_both_readers_give_the_same_row(seed):
    dice = random.Random(seed)
    key_type, key = dice.choice([("BIGINT", 1), ("VARCHAR", "1"), ("BOOLEAN", True)])
    kinds = {"a b": dice.choice(list(CELLS)), "id": key_type, "n": dice.choice(list(CELLS))}
    columns = {name: duckdb.sqltype(kind) for name, kind in kinds.items()}
    rows = SqlRows("t", columns, key_columns=["id"], required=dice.sample(list(kinds), 1))
    read = rows.plain_json_reader()
    accepted = 0
    for _ in range(200):
        fields = [
            f'"{name.upper() if dice.random() < 0.05 else name}":'
            + dice.choice(ANY_CELL if dice.random() < 0.2 else CELLS[kind])
            for name, kind in dice.sample(list(kinds.items()), dice.choice([2, 3]))
        ]
        data = ("{" + ",".join(fields) + "}").encode()
        if (row := read(data, [key])) is not None:
            accepted += 1
            assert row == to_json(rows.row(json_payload(data), [key])), data
    assert 0 < accepted < 200
