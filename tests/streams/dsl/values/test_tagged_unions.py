"""`value=` takes a union of tagged Structs or pydantic models."""

from dataclasses import make_dataclass
from datetime import timedelta
from typing import Annotated, Literal

import msgspec
import pydantic
import pytest

from moldau.streams import App, StateMismatch, TestDriver, col, collect, count, last, sum

MINUTE = timedelta(minutes=1)


class Placed(msgspec.Struct, tag="placed"):
    id: str
    item: str


class Paid(msgspec.Struct, tag="paid"):
    id: str
    cents: int


class Noted(msgspec.Struct, tag="noted"):
    id: str
    item: int


class PlacedModel(pydantic.BaseModel):
    type: Literal["placed"] = "placed"
    id: str
    item: str


class PaidModel(pydantic.BaseModel):
    type: Literal["paid", "prepaid"]
    id: str
    cents: int


Models = Annotated[PlacedModel | PaidModel, pydantic.Field(discriminator="type")]
PLACED = {"type": "placed", "id": "a", "item": "tea"}
PAID = {"type": "paid", "id": "a", "cents": 5}
unions = pytest.mark.parametrize("union", [Placed | Paid, Models], ids=["structs", "models"])


def run(app, events=(PLACED, PAID)):
    driver = TestDriver(app)
    for event in events:
        driver.send("events", event, key="a")
        driver.restart()
    driver.advance(MINUTE)
    return driver


def values(driver, topic="out"):
    return [record.json() for record in driver.read(topic)]


@unions
@pytest.mark.parametrize("form", ["json", "msgpack"])
def test_values_keep_their_classes_through_a_processor_and_its_state(union, form):
    def emit_pairs(event, ctx):
        ctx.state = [*(ctx.state or []), event]
        for stored in ctx.state if len(ctx.state) == 2 else ():
            ctx.emit(stored)

    app = App("app")
    events = app.stream("events", value=union, format=form, errors="skip")
    events.group_by("id").process("pairs", emit_pairs, state=list[union], value=union).to("out", format=form)
    driver = run(app, [PLACED, {"type": "unknown", "id": "a"}, {"id": "a", "item": "no tag"}, PAID])
    placed, paid = driver.read("out")
    assert (placed.json(), paid.json()) == (PLACED, PAID)
    assert (placed.decode(union).item, paid.decode(union).cents) == ("tea", 5)


@unions
def test_expressions_and_aggregates_read_the_tag_and_the_fields_of_all_classes(union):
    app = App("app")
    events = app.stream("events", value=union)
    events.filter(col("type") == "paid").to("paid")
    events.with_columns(twice=col("cents") * 2).to("wide")
    events.group_by("id").aggregate("orders", cents=sum("cents"), latest=last(), all=collect()).to("out")
    events.group_by("id").reduce("first", lambda first, _: first).to("first")
    driver = run(app)
    assert values(driver, "paid") == [PAID]
    assert values(driver, "wide") == [PLACED | {"cents": None, "twice": None}, PAID | {"item": None, "twice": 10}]
    assert values(driver)[-1] == {"id": "a", "cents": 5, "latest": PAID, "all": [PLACED, PAID]}
    assert values(driver, "first")[-1] == PLACED


@unions
def test_a_row_of_a_table_changes_its_class(union):
    app = App("app")
    table = app.table("events", value=union)
    table.group_all().aggregate("counts", rows=count(), placed=count(where=col("type") == "placed")).to("out")
    app.stream("questions", value=str).join(table).to("answers")
    driver = run(app)
    driver.send("questions", "?", key="a")
    driver.advance(MINUTE)
    assert [(row["rows"], row["placed"]) for row in values(driver)] == [(1, 1), (1, 0)]
    assert values(driver, "answers") == [PAID | {"value": "?", "item": None}]


@unions
def test_streams_of_a_union_are_mapped_merged_and_joined(union):
    def same(event) -> union:
        return event

    app = App("app")
    paid, placed = app.stream("events", value=union).branch(col("type") == "paid")
    placed.map(same).merge(paid, name="both").to("out")
    placed.join(paid, "id", within=MINUTE, prefix="then_").select("item", "then_type", "then_cents").to("joined")
    driver = run(app)
    assert values(driver) == [PLACED, PAID]
    assert values(driver, "joined") == [{"item": "tea", "then_type": "paid", "then_cents": 5}]


def test_the_validators_of_a_model_run_once():
    class Euros(PaidModel):
        cents: Annotated[int, pydantic.AfterValidator(lambda euros: euros * 100), pydantic.Field(alias="amount")]

    app = App("app")
    app.stream("events", value=PlacedModel | Euros).deduplicate("id", within=MINUTE).to("out")
    event = {"type": "prepaid", "id": "a", "amount": 5}
    assert values(run(app, [event])) == [event | {"amount": 500}]


def test_an_edit_of_one_class_is_noticed():
    def program(union):
        app = App("app")
        app.table("events", value=union).group_by("id").aggregate("rows", all=collect()).to("out")
        return app

    class Taxed(PaidModel):
        tax: int = 0

    driver = run(program(Models))
    driver.restart(program(PaidModel | PlacedModel))
    with pytest.raises(StateMismatch):
        driver.restart(program(PlacedModel | Taxed))


@pytest.mark.parametrize(
    ("build", "message"),
    [
        (lambda app: app.stream("in", value=Placed | PaidModel), "A union must consist of"),
        (lambda app: app.stream("in", value=Placed | Paid | None), "A union must consist of"),
        (lambda app: app.stream("in", value=make_dataclass("A", []) | make_dataclass("B", [])), "A union must"),
        (lambda app: app.stream("in", value=Placed | msgspec.defstruct("B", [])), "must be tagged"),
        (lambda app: app.stream("in", value=Models, format="avro"), "needs one class"),
        (lambda app: app.table("in", value=Models, format="protobuf"), "needs one class"),
        (lambda app: app.stream("in", value=Models).to("out", format="json-schema"), "needs one class"),
        (lambda app: app.table("in", value=Models, changes="debezium"), "the class of a row"),
        (lambda app: app.stream("in", value=Models).materialize("all"), "values of one class"),
        (lambda app: app.stream("in", value=Placed | Noted).select("item"), "'item' has different types"),
    ],
)
def test_what_cannot_work_is_rejected(build, message):
    with pytest.raises(TypeError, match=message):
        build(App("app"))
