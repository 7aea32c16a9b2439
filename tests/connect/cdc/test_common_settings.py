"""The settings that the capture connectors share, and the records that follow from them."""

from __future__ import annotations

import hashlib

import pytest

from moldau.connect.cdc import schemas
from moldau.connect.cdc.events import Column, TableEvents
from moldau.connect.cdc.names import TableId, adjusted
from moldau.connect.cdc.postgresql.position import Cursor, PendingTable, StreamPlace, from_position
from moldau.connect.cdc.postgresql.source import PostgresSource
from moldau.connect.cdc.stored_state import pack, unpack
from moldau.connect.settings import BadSettings
from moldau.core.base.errors import ConfigError

REQUIRED = {"database.hostname": "db.example", "database.user": "u", "database.dbname": "d", "topic.prefix": "p"}
ORDERS = TableId("public", "orders")


def connector(settings: dict[str, str]) -> PostgresSource:
    return PostgresSource("test", REQUIRED | settings)


def test_lists_match_whole_names_in_any_case() -> None:
    source = connector({"table.include.list": r"PUBLIC\.orders, shop\.t[0-9]{1,2}", "schema.exclude.list": "shop2"})
    names = ["public.orders", "public.orders2", "xpublic.orders", "shop.t12", "shop.t123"]
    assert [name for name in names if source.captures(TableId(*name.split(".")))] == ["public.orders", "shop.t12"]


def test_comments_are_not_settings() -> None:
    source = connector({"_comment": "x", "comment_slot.name": "x", "//": "x", "#slot.name": "x", "_slot.name": "x"})
    assert source.slot == "debezium"


def test_the_names_of_older_versions_work() -> None:
    old = {"database.server.name": "old", "table.whitelist": "public.orders", "snapshot.mode": "schema_only"}
    given = {name: value for name, value in REQUIRED.items() if name != "topic.prefix"}
    source = PostgresSource("test", given | old | {"database.history.kafka.topic": "x", "max.queue.size": "9"})
    assert (source.topic(*ORDERS), source.snapshot_mode) == ("old.public.orders", "no_data")
    assert not source.captures(TableId("public", "other"))
    assert connector(old).prefix == "p"


@pytest.mark.parametrize(
    ("name", "value", "why"),
    [
        ("table.include.list", "public.(", "not a regular expression"),
        ("message.key.columns", "public.orders", "is not TABLE:COLUMN"),
        ("column.mask.hash.ROT13.with.salt.x", ".*", "unknown hash algorithm"),
        ("converters", "boolean", "use a transform"),
        ("slot.drop.on.stop", "true", "supports only false"),
        ("slot.name", "My-Slot", "lower-case"),
        ("snapshot.select.statement.overrides.public.orders", "SELECT 1", "set this together with"),
        ("table.includes.list", "x", "did you mean table.include.list"),
    ],
)
def test_a_bad_setting_is_rejected_by_name(name: str, value: str, why: str) -> None:
    with pytest.raises(BadSettings) as raised:
        connector({name: value})
    assert list(raised.value.problems) == [name]
    assert why in raised.value.problems[name]


def test_columns_are_masked_and_left_out_of_values_but_not_of_keys() -> None:
    source = connector(
        {
            "column.exclude.list": "public.orders.id",
            "column.mask.with.3.chars": ".*card",
            "column.truncate.to.2.chars": ".*note",
            "column.mask.hash.v2.SHA-256.with.salt.s": ".*mail",
            "skipped.operations": "u",
        }
    )
    columns = [Column(name, schemas.STRING) for name in ("id", "card", "note", "mail")]
    events = TableEvents(source, ORDERS, columns, ["id"], schemas.source_schema("postgresql", {}))
    row = ["7", "4111", "abc", "m"]
    [record] = events.create(row, {})
    assert record.key == {"id": "7"}
    assert record.value["after"] == {"card": "***", "note": "ab", "mail": hashlib.sha256(b"sm").hexdigest()}
    assert events.update(None, row, {}) == []


@pytest.mark.parametrize("mask", ["column.truncate.to.2.chars", "column.mask.hash.v2.SHA-256.with.salt.s"])
def test_the_placeholder_of_an_unchanged_value_is_not_masked(mask: str) -> None:
    source = connector({mask: ".*"})
    columns = [Column("note", schemas.STRING), Column("image", schemas.BYTES)]
    events = TableEvents(source, ORDERS, columns, [], schemas.source_schema("postgresql", {}))
    row = [source.placeholder, source.placeholder.encode()]
    [record] = events.update(None, row, {})
    assert list(record.value["after"].values()) == row


def test_two_columns_cannot_share_a_field() -> None:
    columns = [Column(name, schemas.STRING) for name in ("größe", "grüße")]
    settings = {"field.name.adjustment.mode": "avro"}
    source = schemas.source_schema("postgresql", {})
    with pytest.raises(ConfigError, match="größe and grüße"):
        TableEvents(connector(settings), ORDERS, columns, [], source)
    TableEvents(connector(settings | {"column.exclude.list": ".*grüße"}), ORDERS, columns, [], source)


def test_names_are_adjusted_for_avro() -> None:
    assert adjusted("a-b.1c.Value", "avro") == "a_b._c.Value"
    assert adjusted("1st col", "avro", is_field=True) == "_1st_col"
    assert adjusted("a_é", "avro_unicode", is_field=True) == "a_u005f_u00e9"


def test_long_state_is_compressed() -> None:
    tables = [TableId("public", f"table{number}") for number in range(1000)]
    assert len(pack(tables)) < 4000
    assert unpack(pack(tables), list[TableId]) == tables


def test_a_stored_offset_is_read() -> None:
    cursor = '{"columns":["id"],"types":[23],"is_hashed":false,"after":["7"]}'
    stored = {
        "lsn": 120,
        "lsn_proc": 120,
        "lsn_commit": 100,
        "txId": 5,
        "ts_usec": 9,
        "moldau_lists": 1,
        "moldau_commit": 130,
        "moldau_changes": 2,
        "snapshot": "INITIAL",
        "snapshot_completed": False,
        "moldau_snapshot": f'[{{"table":["public","orders"],"cursor":{cursor}}}]',
    }
    pending = PendingTable(ORDERS, cursor=Cursor(["id"], [23], False, ["7"]))
    assert from_position(stored) == (
        StreamPlace(lsn=100, commit=130, changes=2, change_lsn=120, xid=5, time_us=9),
        [pending],
    )
    assert from_position({"lsn": 100, "snapshot": "INITIAL", "snapshot_completed": False}) == (None, [])
