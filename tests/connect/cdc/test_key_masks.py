"""With strict masks, a hidden key column is hashed or stops the capture. Otherwise it is published with a warning."""

from __future__ import annotations

import hashlib

import pytest

from moldau.connect.cdc.events import Column, TableEvents
from moldau.connect.cdc.postgresql.source import PostgresSource
from moldau.connect.cdc.schemas import INT32, STRING
from moldau.connect.destinations import Destinations
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.errors import ConfigError
from tests.connect.cdc.test_table_rereads import SETTINGS, TABLE, Capture

STRICT = {"moldau.masks.strict": "true"}
HASH = {"column.mask.hash.v2.SHA-256.with.salt.pepper": "public.t.email"}
STARS = {"column.mask.with.3.chars": "public.t.email"}
TRUNCATE = {"column.truncate.to.30.chars": "public.t.email"}
EXCLUDE = {"column.exclude.list": "public.t.email"}
CHOSEN = {"message.key.columns": "public.t:email"}


def hashed(text: str) -> str:
    return hashlib.sha256(f"pepper{text}".encode()).hexdigest()


def events_of(connector: PostgresSource, key: str = "email", length: int | None = None) -> TableEvents:
    return TableEvents(connector, TABLE, [Column("id", INT32), Column("email", STRING, length=length)], [key], INT32)


def capture(settings: dict[str, str]) -> PostgresSource:
    return PostgresSource("test", SETTINGS | {"tombstones.on.delete": "true"} | settings)


@pytest.mark.parametrize(("key", "more"), [("email", {}), ("id", CHOSEN), ("email", EXCLUDE)])
def test_a_hashed_column_is_hashed_in_keys_and_their_headers(key: str, more: dict[str, str]) -> None:
    records = events_of(capture(STRICT | HASH | more), key).update([1, "old@secret"], [1, "new@secret"], {})
    old, new = ({"email": hashed(f"{name}@secret")} for name in ("old", "new"))
    assert [record.key for record in records] == [old, old, new]
    assert new["email"].encode() in dict(records[0].headers)["__debezium.newkey"]
    assert "secret" not in str(records)


@pytest.mark.parametrize(
    ("settings", "length", "said"),
    [
        (STARS, None, "of column.mask.with.* is a part of the key"),
        (STARS | CHOSEN, None, "of column.mask.with.* is a part of the key"),
        (TRUNCATE, 31, "of column.truncate.* is a part of the key"),
        (EXCLUDE, None, "of column.exclude.list is a part of the key"),
        (HASH, 19, "cuts the hash to 19 characters"),
    ],
)
def test_a_key_that_cannot_be_hidden_stops_the_capture_or_is_reported(
    settings: dict[str, str], length: int | None, said: str, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(ConfigError, match=r"public\.t\.email") as raised:
        events_of(capture(STRICT | settings), length=length)
    assert said in str(raised.value)
    lenient = capture(settings)
    for _ in range(2):
        events = events_of(lenient, length=length)
        assert events.key([1, "a@b"]) == {"email": "a@b"}
        assert events.key_schema == events_of(capture({})).key_schema
    [warning] = caplog.messages
    assert "public.t.email" in warning
    assert "moldau.masks.strict=true" in warning
    assert "pepper" not in warning + str(raised.value)


@pytest.mark.parametrize("strict", [{}, STRICT])
@pytest.mark.parametrize(
    ("settings", "key"),
    [
        (TRUNCATE, {"email": "a@b"}),  # no value is longer
        (EXCLUDE | CHOSEN, {"email": "a@b"}),
        ({"column.include.list": "public.t.id"}, {"email": "a@b"}),
        ({"column.mask.with.3.chars": ".*", "message.key.columns": "public.t:id"}, {"id": 1}),
    ],
)
def test_other_keys_stay_as_they_are(
    strict: dict[str, str], settings: dict[str, str], key: dict[str, object], caplog: pytest.LogCaptureFixture
) -> None:
    events = events_of(capture(strict | settings), length=30)
    assert events.key([1, "a@b"]) == key
    assert not any(field.schema.parameters for field in events.key_fields)
    assert caplog.messages == []


@pytest.mark.parametrize(
    ("first", "then", "length", "reads"),
    [({}, STRICT, 40, 1), (STRICT, {}, 40, 1), (STRICT, STRICT, 64, 1), (STRICT, STRICT, 40, 0), ({}, {}, 64, 0)],
)
def test_a_table_whose_keys_get_another_hash_is_read_again(
    first: dict[str, str], then: dict[str, str], length: int, reads: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Destinations, "partition_counts", lambda _, topics: dict.fromkeys(topics, 1))
    run = Capture([], HASH | first)
    run.batch(*events_of(run.connector, length=40).create([1, "a@b"], {}))
    run.settings = SETTINGS | HASH | then
    run.restart()
    for _ in range(2):
        run.batch(*events_of(run.connector, length=length).create([2, "c@d"], {}))
    assert run.connector.counts["rereads"] == reads


@pytest.mark.parametrize(
    ("choice", "is_strict"),
    [({"defaults": "0.6"}, False), ({"defaults": "0.7"}, True), ({"moldau.masks.strict": "false"}, False)],
)
def test_one_setting_reaches_the_capture_and_its_transforms(choice: dict[str, str], is_strict: bool) -> None:
    mask = {"transforms": "m", "transforms.m.type": "MaskField$Value", "transforms.m.fields": "a"}
    given = {"name": "c", "connector.class": "PostgresConnector"} | SETTINGS | mask | choice
    config = validate_config(given, WorkerSettings({}))
    assert (config.make().has_strict_masks, config.make_chain().steps[0].has_strict_masks) == (is_strict, is_strict)
