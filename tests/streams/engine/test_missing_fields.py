"""The warning about a field of dicts that no record has."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.streams import App, col, count, sum
from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.engine import missing_fields
from moldau.streams.testing import TestDriver


def totals(aggregate: Aggregate, *, is_table: bool = False) -> App:
    app = App("totals")
    rows = app.table("in") if is_table else app.stream("in")
    rows.group_by("account").aggregate("totals", total=aggregate).to("out")
    return app


@pytest.mark.parametrize("is_table", [False, True])
def test_a_misspelled_field_is_reported_once(is_table: bool, caplog: pytest.LogCaptureFixture) -> None:
    driver = TestDriver(totals(sum(col("amout", int)), is_table=is_table))
    for amount in range(2):
        driver.send("in", {"account": "ann", "amount": amount}, key="1")
        assert caplog.text.count("Did you mean 'amount'?") == 1


@pytest.mark.parametrize(
    ("aggregate", "last", "warnings"),
    [
        (sum(col("tip", int)), {}, 1),
        (sum(col("tip", int)), {"tip": None}, 0),
        (sum(col("tip.net", int)), {"tip": {"net": 1}}, 0),
        (sum(col("tip", int).fill_null(0)), {}, 0),
        (count(where=col("tip").is_not_null()), {}, 0),
    ],
)
def test_a_field_without_a_similar_name_is_reported_only_after_many_records(
    aggregate: Aggregate,
    last: dict[str, Any],
    warnings: int,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(missing_fields, "_ENOUGH_RECORDS", 3)
    driver = TestDriver(totals(aggregate))
    for fields in ({}, {}, last, {}):
        driver.send("in", {"account": "ann", **fields})
    assert caplog.text.count("reads the field") == warnings


def test_a_rebuild_reports_a_field_that_the_whole_history_lacks(caplog: pytest.LogCaptureFixture) -> None:
    driver = TestDriver(totals(sum(col("amount", int))))
    driver.send("in", {"account": "ann", "amount": 1})
    driver.restart(totals(sum(col("price", int))), rebuild=True)
    assert caplog.text.count("reads the field 'price'") == 1
