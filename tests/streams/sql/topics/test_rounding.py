"""A SQL table rounds or rejects a number with too many decimal places, as its state and `moldau.rounding` say."""

import json
from decimal import Decimal

import pytest

from moldau.streams import App, TestDriver
from moldau.streams.editing.manifest import decode_manifest
from moldau.streams.runtime.edits.manifest_topic import encode_manifest
from tests.support.captured_views import declared_by_capture, put_change


def shop(key="", options="", setting="auto"):
    app = App("shop")
    app.sql(f"""
        CREATE TABLE sales (id INT {key}, price DECIMAL(9, 2)) WITH (dead_letters = 'failed' {options});
        CREATE MATERIALIZED VIEW total AS SELECT sum(price) AS total FROM sales""")
    app.plan().rounding.setting = setting
    return app


def total(driver):
    return json.loads(driver.read("total")[-1].value, parse_float=Decimal)["total"]


@pytest.mark.parametrize("count", [3, pytest.param(600, marks=pytest.mark.slow)])  # A large batch takes the fast path.
@pytest.mark.parametrize("setting", ["auto", "reject"])
@pytest.mark.parametrize(("key", "options"), [("", ""), ("PRIMARY KEY", ""), ("PRIMARY KEY", ", changes = 'debezium'")])
def test_rounded_values_are_counted_and_reported_once(key, options, setting, count, caplog):
    app = shop(key, options, setting)
    driver = TestDriver(app)
    for number, price in enumerate(["0.000"] * (count - 2) + ["1.005", "1.005"]):
        driver.put("sales", f'{{"id":{number},"price":{price}}}', key=f'{{"id":{number}}}' if options else str(number))
    driver.run()
    warnings = caplog.text.count("the column price of sales rounds numbers")
    result = total(driver), len(driver.read("failed")), app.plan().rounding.count, warnings
    assert result == ((Decimal("2.02"), 0, 2, 1) if setting == "auto" else (0, 2, 0, 0))


def test_state_of_version_0_4_keeps_rejecting_until_the_setting_allows_rounding():
    driver = TestDriver(shop())
    driver.send("sales", {"price": 1})
    driver.restart(shop())
    fields = json.loads(encode_manifest(driver._manifest))
    del fields["sent"], fields["rejects_rounding"]
    stored = json.dumps(fields).encode()
    for setting, dead_letters in ("auto", 1), ("auto", 1), ("allow", 0), ("auto", 1):
        driver._manifest = decode_manifest(stored)
        driver.restart(shop(setting=setting))
        driver.send("sales", {"price": 0.005})
        assert len(driver.read("failed")) == dead_letters
        stored = encode_manifest(driver._manifest)


def test_stored_manifests_say_whether_the_program_rounds():
    samples = [b'{"version":1}', b'{"sent":[],"version":1}', b'{"sent":[],"version":1,"rejects_rounding":true}']
    assert [decode_manifest(sample).rejects_rounding for sample in samples] == [True, False, True]


@pytest.mark.parametrize(
    ("table", "setting", "row", "fails"),
    [
        ("WITH (", "auto", {"net": "0.0000000001", "until": "infinity"}, False),
        ("WITH (", "reject", {"net": "0.0000000001"}, True),
        ("WITH (", "reject", {"until": "infinity"}, True),
        ("WITH (", "auto", {"day": "infinity"}, True),
        ("WITH (timestamp = 'until', ", "auto", {"until": "infinity"}, True),
        ("(day DATE PRIMARY KEY, net DECIMAL(38, 9), until TIMESTAMP) WITH (", "auto", {"until": "infinity"}, True),
    ],
)
def test_a_captured_value_is_replaced_only_in_an_ordinary_omitted_column(table, setting, row, fails):
    app = App("shop")
    with declared_by_capture({"t": "day DATE, net DECIMAL(38,9), until TIMESTAMP"}):
        app.sql(f"""
            CREATE TABLE t {table} changes = 'debezium', dead_letters = 'failed');
            CREATE MATERIALIZED VIEW copied AS SELECT * FROM t""")
        app.plan().rounding.setting = setting
    driver = TestDriver(app)
    row = {"day": "2024-01-01", "net": "1.5", "until": "2024-01-01T00:00:00Z"} | row
    put_change(driver, "t", {"day": row["day"]}, row)
    driver.run()
    result = len(driver.read("failed")), len(driver.read("copied")), app.plan().rounding.count
    assert result == ((1, 0, 0) if fails else (0, 1, 2))
