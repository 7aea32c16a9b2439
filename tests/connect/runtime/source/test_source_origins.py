"""A mask on a field also hides the copies that a source makes of that field."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

from tests.support.apps.connect_rig import ConnectRig
from tests.support.security.followed_masks import mask_of


def sql_source(rig: ConnectRig, more: dict[str, str]) -> dict[str, str]:
    path = rig.input.with_name("shop.db")
    with closing(sqlite3.connect(path)) as database:
        database.executescript(
            "CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT, city TEXT);"
            "INSERT INTO users VALUES (1, 'ann@example.com', 'Brno');"
        )
    source = {"name": "shop", "connector.class": "JdbcSource", "connection.url": f"jdbc:sqlite:{path}"}
    return {**source, "mode": "incrementing", "table.whitelist": "users", **more}


@pytest.mark.slow
def test_a_key_column_hides_the_key(rig: ConnectRig) -> None:
    assert rig.once(sql_source(rig, {"key.columns": "EMAIL"})).records == 1
    assert mask_of(rig.connection, "users", "email").key
    assert not mask_of(rig.connection, "users", "city").key
    (cursors,) = mask_of(rig.connection, "connect-offsets", "email", "users").value
    assert cursors.whole


@pytest.mark.slow
def test_copies_are_declared_in_the_topic_that_a_transform_chooses(rig: ConnectRig) -> None:
    transforms = {
        "transforms": "header,route",
        "transforms.header.type": "HeaderFrom$Value",
        "transforms.header.fields": "email",
        "transforms.header.headers": "Who",
        "transforms.header.operation": "copy",
        "transforms.route.type": "ExtractTopic$Value",
        "transforms.route.field": "city",
    }
    assert rig.once(sql_source(rig, transforms)).records == 1
    assert mask_of(rig.connection, "Brno", "email").header_text("Who")
    assert not mask_of(rig.connection, "Brno", "city").header_text("Who")


@pytest.mark.slow
def test_the_name_of_a_log_file_is_hidden_in_the_key_too(rig: ConnectRig) -> None:
    rig.grow(1)
    source = {"name": "logs", "connector.class": "FileStreamSource", "file": str(rig.input), "topic": "lines"}
    assert rig.once(source).records == 1
    assert mask_of(rig.connection, "lines", "file").key
    assert not mask_of(rig.connection, "lines", "message").key
