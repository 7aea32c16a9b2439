"""Zero dates, for which records have another value."""

from __future__ import annotations

import pytest

from tests.connect.cdc.mysql.every_type import LENIENT
from tests.connect.cdc.mysql.mysql_capture import MySqlCapture

pytestmark = pytest.mark.external


def test_replacing_a_zero_date_by_null_is_a_change(mariadb_capture: MySqlCapture) -> None:
    capture = mariadb_capture
    capture.settings["skip.messages.without.change"] = "true"
    capture.sql(LENIENT, "CREATE TABLE t (id INT PRIMARY KEY, day DATE)", "INSERT INTO t VALUES (1, 0)")
    capture.run()
    capture.sql("UPDATE t SET day = NULL")
    assert capture.run() == [("u", {"id": 1, "day": None})]


def test_zero_dates_in_a_key_cause_one_warning(mariadb_capture: MySqlCapture, caplog: pytest.LogCaptureFixture) -> None:
    mariadb_capture.sql(LENIENT, "CREATE TABLE t (day DATE PRIMARY KEY)", "INSERT INTO t VALUES (0), ('2020-00-00')")
    mariadb_capture.run()
    assert caplog.text.count("the record key cannot hold the value") == 1
