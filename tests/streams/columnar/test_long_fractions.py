"""A dict has floats, so a program warns if its input has more digits."""

import pytest

from moldau.streams import App, TestDriver
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.values.schema import value_type


@pytest.mark.parametrize(
    ("number", "warnings"),
    [("1234567890123456.78", 1), ("0.10000000000000001", 0), ("0.0010000000000000000000e-10", 0), ("9" * 18, 0)],
)
def test_a_fraction_that_loses_digits_is_reported(number: str, warnings: int, caplog: pytest.LogCaptureFixture) -> None:
    app = App("payments")
    app.stream("in", value=dict).filter(lambda row: row["amount"] > 0).to("out")
    driver = TestDriver(app)
    for _ in range(2):
        driver.send("in", f'{{"amount":{number}}}'.encode())
    assert len(driver.read("out")) == 2
    assert caplog.text.count("loses digits") == warnings


def test_a_batch_is_searched_too(caplog: pytest.LogCaptureFixture) -> None:
    ValueSerde(value_type(dict), is_external=True).decode([b"{}", b'{"a": [1234567890123456.78]}'])
    assert "loses digits" in caplog.text
