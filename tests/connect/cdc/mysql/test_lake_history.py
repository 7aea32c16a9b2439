"""A lake does not store a substitute for a zero date."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.connect.cdc.mysql.mysql_capture import MySqlCapture
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.lake_histories import KINDS, history

pytestmark = [pytest.mark.slow, pytest.mark.external]


@pytest.mark.parametrize("kind", KINDS)
def test_a_zero_date_is_null(rig: ConnectRig, mariadb_capture: MySqlCapture, kind: str, tmp_path: Path) -> None:
    columns = "id int PRIMARY KEY, a date NOT NULL, b datetime NOT NULL, c timestamp NOT NULL, d date"
    mariadb_capture.sql(f"CREATE TABLE shop.t ({columns})")
    mariadb_capture.sql("INSERT IGNORE INTO shop.t VALUES (1, 0, 0, 0, 0)")
    assert rig.once({"name": "db", "connector.class": "MariaDbConnector"} | mariadb_capture.settings).failure is None
    with history(kind, tmp_path) as copy:
        assert copy.copy(rig, "db.shop.t") is None
        assert copy.current_rows() == [{"id": 1, **dict.fromkeys("abcd")}]
        (row,) = copy.query("SELECT moldau_unfit FROM history")
    texts = json.loads(row["moldau_unfit"])
    assert {name: text[:10] for name, text in texts.items()} == {f"after.{name}": "0000-00-00" for name in "abcd"}
