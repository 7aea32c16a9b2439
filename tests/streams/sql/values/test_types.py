"""Each SQL type keeps its values, equality and order while the DSL carries it."""

from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, TestDriver
from moldau.streams.columnar.columns import to_column
from moldau.streams.columnar.serde import ValueSerde, stored_row, to_json
from moldau.streams.dsl.values.schema import value_type
from moldau.streams.sql.nodes import field
from moldau.streams.sql.syntax.dialect import parse
from moldau.streams.sql.values.scalars import Scalars
from moldau.streams.sql.values.types import field_type, sql_type
from tests.support.sql_scalars import SampleRows

VALUES = {
    "UTINYINT": [0, 255],
    "HUGEINT": [-(2**63), 5],
    "BIGNUM": [-4, 5],
    "FLOAT": [0.1, "nan", "-inf"],
    "DOUBLE": [5e-324, "nan", "inf", "-inf", 0.0],
    "DECIMAL(38,30)": ["1.5", "-0." + "1" * 30],
    "BLOB": ["", r"\xFF\x00", "a"],
    "UUID": ["f" * 32, "0" * 32, "7" * 32],
    "JSON": ["null", '{"a":  1.50}', '"NaN"'],
    "DATE": ["0001-01-01", "9999-12-31"],
    "TIME": ["24:00:00", "09:00:00", "09:00:00.5", "09:00:00.05"],
    "TIMESTAMP": ["2026-03-29 02:30:00", "0001-01-01"],
    "TIMESTAMP_S": ["1969-12-31 23:59:59"],
    "TIMESTAMP_NS": ["2026-03-29 02:30:00.000001"],
    "TIMESTAMPTZ": ["2026-10-25 00:30:00Z", "2026-10-25 01:30:00Z"],
    "INTERVAL": ["1 month", "30 days", "720 hours", "-1 us", "1 day -1 hour", "23 hours", "-14 months", "0 days"],
    "ENUM('low', 'it''s high', '')": ["low", "it's high", ""],
    "DOUBLE[]": ["[]", "[NULL]", "[1, NULL]", "[1, nan]"],
    "INTEGER[2]": ["[1, 2]", "[NULL, 0]"],
    "INTERVAL[][]": ["[[1 day], NULL]", "[[24 hours], NULL]", "[[]]"],
    'STRUCT("a b" TIMESTAMP, "Class" DECIMAL(4,1)[])': [
        "{'a b': NULL, Class: NULL}",
        "{'a b': 2026-01-01, Class: [1]}",
    ],
    "STRUCT(id UUID, data BLOB, x DOUBLE, s TEXT)[]": [f"[NULL, {{id: {'a' * 32}, data: b, x: nan, s: 'null'}}]", "[]"],
    "MAP(INTEGER, INTERVAL)": ["{}", "{1=1 day, 2=NULL}", "{1=24 hours, 2=NULL}"],
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", VALUES)
def test_values_survive_internal_topics_and_state_in_their_order(kind: str) -> None:
    rows = SampleRows({"v": (kind, VALUES[kind])}, "Europe/Prague")
    carrier = rows.schema["v"]
    cells = rows.frame["v"].to_list()
    stored = msgspec.msgpack.decode(msgspec.msgpack.encode(cells), type=stored_row([carrier] * len(cells)))
    row_type = msgspec.defstruct("Row", [("v", carrier.python | None)])
    serde = ValueSerde(value_type(row_type))
    sent = serde.encode_column(list(map(row_type, carrier.from_cells(list(stored)))))
    rows.frame = to_column("v", carrier, [row.v for row in serde.decode(sent.to_list())]).to_frame()

    assert rows.computed(rows.compiled("v::TEXT")).to_list() == rows.expected("v::TEXT").to_list()
    keys = rows.computed(rows.scalars.compiled(rows.scalars.sort_key(field("v"), rows.types), rows.types))
    ranks = rows.database.sql("SELECT if(v IS NULL, NULL, rank() OVER (ORDER BY v)) FROM samples ORDER BY rowid")
    assert keys.rank("min").to_list() == [rank for (rank,) in ranks.fetchall()]
    assert field_type(sql_type(carrier)) == carrier


def test_the_stored_forms_do_not_change() -> None:
    value = parse("(INTERVAL 1 DAY, 'a'::ENUM('b', 'a'), MAP {1: TIME '09:00'}, TIMESTAMP '2026-01-01', 1.50)")
    assert to_json(list(Scalars().constant(value).values())) == (
        b'["20000000000086400000000 1 day","1 a",[{"key":1,"value":"09:00:00"}],"2026-01-01T00:00:00Z","1.50"]'
    )


@pytest.mark.parametrize(
    "sql", ["n::HUGEINT << 70", "make_timestamp_ns(n)", "make_date(10000, n, n)", "if(n = 1, DATE 'infinity', NULL)"]
)
def test_a_value_that_cannot_be_carried_fails(sql: str) -> None:
    rows = SampleRows({"n": ("BIGINT", [1])})
    compiled = rows.compiled(sql)
    with pytest.raises((ValueError, OverflowError)):
        rows.computed(compiled)


@pytest.mark.slow
def test_numbers_and_durations_of_a_python_stream_are_not_compared_as_text() -> None:
    class Bid(msgspec.Struct):
        price: int | float | None
        waits: list[timedelta]

    app = App("shop")
    query = "SELECT max(price) AS price, epoch(max(waits[1])) AS wait FROM bids"
    app.sql(f"CREATE MATERIALIZED VIEW v AS {query}", tables={"bids": app.stream("bids", value=Bid)})
    driver = TestDriver(app)
    for number in 9, 10.5, -1:
        driver.send("bids", Bid(number, [timedelta(seconds=number)]))
    assert driver.read("v")[-1].json() == {"price": 10.5, "wait": 10.5}
