"""An output with `view=True` declares its key and columns."""

from datetime import timedelta
from decimal import Decimal
from typing import Annotated

import msgspec
import pytest

from moldau.streams import App, col, collect, count, last, sum, tumbling
from moldau.streams.editing.fingerprints import ProgramFingerprints
from moldau.streams.editing.program_graph import ProgramGraph


class Sale(msgspec.Struct):
    shop: str
    till: int
    price: Decimal
    tax: Annotated[Decimal, msgspec.Meta(extra={"scale": 2})]


def program(build, **options):
    app = App("shop")
    build(app.stream("sales", value=Sale)).to("totals", **options)
    return app


def totals(sales):
    return sales.group_by("till", "shop").aggregate("sums", n=count(), total=sum("price"), prices=collect("price"))


@pytest.mark.parametrize("build", [totals, lambda sales: totals(sales).filter(col("n") > 1)])
def test_a_view_declares_its_columns_and_gets_a_compacted_topic(build):
    plan = program(build, view=True).plan()
    [view] = plan.views
    assert (view.topic, view.key, view.has_row_keys) == ("totals", ("till", "shop"), True)
    assert view.columns == {
        "till": "BIGINT",
        "shop": "VARCHAR",
        "n": "BIGINT",
        "total": "DECIMAL(38,9)",
        "prices": "JSON",
    }
    assert plan.created_outputs["totals"].is_compacted


def test_other_outputs_declare_nothing():
    assert not program(totals, create=True).plan().views


def test_the_option_does_not_change_the_fingerprint():
    graphs = [ProgramGraph(program(totals, view=view).plan()) for view in (False, True)]
    assert ProgramFingerprints(graphs[0]).output_logic() == ProgramFingerprints(graphs[1]).output_logic()


@pytest.mark.parametrize(
    "build",
    [
        lambda sales: sales,
        lambda sales: totals(sales).select("n"),
        lambda sales: totals(sales).map(lambda row: row, value=Sale),
        lambda sales: totals(sales).with_key("shop"),
        lambda sales: sales.group_by_key().aggregate("sums", n=count()),
        lambda sales: sales.group_by("shop").reduce("sums", lambda _, right: right),
        lambda sales: sales.group_by("shop").window(tumbling(timedelta(hours=1))).aggregate("sums", n=count()),
    ],
)
def test_rows_without_known_key_fields_are_rejected(build):
    with pytest.raises(ValueError, match="view=True needs the result of aggregate"):
        program(build, view=True)


@pytest.mark.parametrize("options", [{"format": "msgpack"}, {"key_format": "json"}])
def test_other_formats_are_rejected(options):
    with pytest.raises(ValueError, match="the default formats"):
        program(totals, view=True, **options)


def test_a_decimal_that_is_passed_on_needs_a_scale():
    with pytest.raises(ValueError, match="needs the scale of latest="):
        program(lambda sales: sales.group_by("shop").aggregate("sums", latest=last("price")), view=True)
    app = program(lambda sales: sales.group_by("shop").aggregate("sums", latest=last("tax")), view=True)
    assert app.plan().views[0].columns["latest"] == "DECIMAL(38,2)"


def test_a_second_writer_is_rejected():
    app = program(totals, view=True)
    app.stream("refunds", value=Sale).to("totals")
    with pytest.raises(ValueError, match="another output writes to it too"):
        app.plan()


def test_sql_views_are_declared_beside_it():
    app = program(totals, view=True)
    app.sql("CREATE TABLE bids (id INT); CREATE MATERIALIZED VIEW ids AS SELECT id FROM bids")
    assert [view.topic for view in app.plan().views] == ["totals", "ids"]
