"""A field that nothing uses stops nothing, and a step never gets a default for a value that was not stored."""

from __future__ import annotations

from dataclasses import dataclass, make_dataclass
from datetime import timedelta
from pathlib import Path

import msgspec
import pydantic
import pytest

from moldau.streams import App, StateMismatch, TestDriver, col, count, sum
from moldau.streams.editing.editor import ProgramEditor
from moldau.streams.editing.manifest import Manifest
from moldau.streams.editing.memory_storage import MemoryStorage
from moldau.streams.editing.severity import Severity
from moldau.streams.editing.storage import TopicExtent
from tests.streams.editing.test_edits import START, Account, started, written
from tests.streams.editing.test_renames import as_released, compared


@dataclass
class Narrow:
    bank: str


@dataclass
class Wide:
    bank: str
    cents: int = 0


def banks(row, steps=lambda rows: rows, *, name="rows", sums=False, changes=None) -> App:
    app = App("test")
    rows = app.table("in", value=row, name=name, changes=changes)
    steps(rows).group_by("bank").aggregate("banks", n=count()).to("out")
    if sums:
        rows.group_all().aggregate("sums", cents=sum("cents")).to("sums")
    return app


def stops(old: App, new: App) -> dict:
    return compared(ProgramEditor(new.plan()), ProgramEditor(old.plan()).manifest).at_least(Severity.MEANING)


@pytest.mark.slow
@pytest.mark.parametrize("changes", [None, "debezium"])
def test_a_table_remembers_the_field_that_its_rows_lack(changes) -> None:
    driver = started(banks(Narrow, changes=changes), partitions=1)
    driver.restart(banks(Wide, changes=changes))
    driver.restart(banks(Wide, changes=changes, name="renamed"), keep_state=True)
    summing = banks(Wide, changes=changes, sums=True)
    with pytest.raises(StateMismatch, match="step 'rows': its stored rows may lack the field cents"):
        driver.restart(summing)
    driver.restart(summing, rebuild=True)
    assert (written(driver, "cents", "sums"), driver._manifest.lacking) == ([("all", 530)], {})


@pytest.mark.slow
@pytest.mark.parametrize(("has_history", "total"), [(True, 530), (False, 0)])
def test_accepted_defaults_stop_nothing_and_a_rebuild_replaces_them_if_it_can(has_history, total, monkeypatch) -> None:
    def checked(rows):
        return rows.filter(col("cents") >= 0)

    def extent(storage, topic):
        return TopicExtent("", [range(topic == "in", len(records)) for records in storage.log(topic)])

    driver = started(banks(Narrow), partitions=1)
    if not has_history:
        monkeypatch.setattr(MemoryStorage, "extent", extent)
    driver.restart(banks(Wide, checked), keep_state=True)
    driver.restart(banks(Wide, checked))
    driver.restart(banks(Wide, checked, sums=True), rebuild=True)
    assert written(driver, "cents", "sums") == [("all", total)]


@pytest.mark.slow
def test_a_field_that_comes_with_the_upgrade_is_read_again() -> None:
    driver = started(banks(Narrow), partitions=1)
    driver._manifest = as_released(ProgramEditor(banks(Narrow).plan()).manifest)
    with pytest.raises(StateMismatch, match="step 'rows'"):
        driver.restart(banks(Wide))
    driver.restart(banks(Wide), keep_state=True)
    driver.restart(banks(Wide, sums=True), rebuild=True)
    assert written(driver, "cents", "sums") == [("all", 530)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "is_used"),
    [
        (lambda rows: rows.with_columns(one=1).peek(print), False),
        (lambda rows: rows.filter(lambda row: row.bank != "q"), False),
        (lambda rows: rows.join(rows, on="bank", prefix="r_"), False),
        (lambda rows: rows.filter(lambda row: row.cents), True),
        (lambda rows: rows.filter(lambda row: "7" in str(row)), True),
        (lambda rows: rows.filter(lambda row: row.__dict__), True),
        (lambda rows: rows.filter(lambda row: any(row.cents > limit for limit in (1, 2))), True),
        (lambda rows: rows.join(rows, prefix="r_").filter(lambda row: row.r_cents), True),
        (lambda rows: (rows.to("copy"), rows)[1], True),
    ],
)
def test_only_a_used_field_stops_when_it_is_added_or_removed(steps, is_used) -> None:
    narrow = banks(Narrow, steps)
    wide = banks(Wide, steps)
    added = stops(narrow, wide)
    assert (bool(added), "step 'rows'" in added, bool(stops(wide, narrow))) == (is_used,) * 3


def test_structs_and_models_can_gain_a_field() -> None:
    gained = msgspec.defstruct("Gained", [("note", str, "")], bases=(Account,))
    model = pydantic.create_model("Model", bank=(str, ...))
    assert not stops(banks(Account), banks(gained))
    assert not stops(banks(model), banks(pydantic.create_model("Model", __base__=model, note=(str, ""))))


def test_an_unused_field_stops_if_stored_rows_may_not_fit_or_a_hook_may_read_it() -> None:
    def hooked(base: type) -> type:
        return make_dataclass("Hooked", [], bases=(base,), namespace={"__post_init__": lambda _: None})

    retyped = make_dataclass("Retyped", [("bank", str), ("cents", str, "")])
    for old, new in (Narrow, Account), (Wide, retyped), (hooked(Narrow), hooked(Wide)):
        assert "step 'rows'" in stops(banks(old), banks(new))


def test_a_nested_field_is_named_in_the_loss() -> None:
    def nested(inner: type) -> App:
        row = make_dataclass("Row", [("bank", str), ("parts", list[inner])])
        return banks(row, lambda rows: rows.filter(lambda row: row.parts))

    assert "default of parts.cents" in stops(nested(Narrow), nested(Wide))["step 'rows'"].loss


class Tree(msgspec.Struct):
    bank: str
    children: list[Tree] = []


def test_a_class_may_contain_itself() -> None:
    assert not stops(banks(Tree), banks(Tree))


@pytest.mark.slow
def test_rows_without_the_field_are_retracted_from_joins_and_lookups() -> None:
    def joined(row: type) -> App:
        app = App("test")
        rows = app.table("in", value=row)
        pairs = rows.join(rows, prefix="r_")
        pairs.group_by("r_bank").aggregate("banks", n=count()).to("out")
        app.stream("visits", value=Narrow).join(pairs, prefix="p_").select("p_bank").to("seen")
        return app

    driver = started(joined(Narrow), partitions=1)
    driver.restart(joined(Wide))
    driver.send("in", Account("y", 1), key="a", at=START + 1)
    driver.send("in", None, key="d", at=START + 1)
    for key in "abd":
        driver.send("visits", Narrow(""), key=key, at=START + 2)
    driver.advance(timedelta(minutes=1))
    assert written(driver, "n") == [("x", 1), ("y", 2), ("z", None)]
    assert written(driver, "p_bank", "seen") == [("a", "y"), ("b", "x")]


@pytest.mark.parametrize("waits", [True, False])
@pytest.mark.old_defaults
def test_a_processor_gets_the_field_of_waiting_records(waits) -> None:
    def processed(row: type, function=lambda _, ctx: ctx.emit({"cents": -1})) -> App:
        app = App("test")
        app.stream("in", value=row).group_by("bank").process("sales", function, value=dict).to("out")
        return app

    driver = TestDriver(processed(Narrow), partitions=2, now_ms=START)
    driver.send("in", Account("x", 5), partition=1)
    driver.restart(processed(Wide))
    using = processed(Wide, lambda row, ctx: ctx.emit({"cents": row.cents}))
    if waits:
        with pytest.raises(StateMismatch, match="its waiting or stored records may lack the field cents"):
            driver.restart(using)
    else:
        driver.advance(timedelta(minutes=1))
    driver.restart(using, rebuild=waits)
    driver.advance(timedelta(minutes=1))
    assert written(driver, "cents") == [("x", 5 if waits else -1)]


def test_a_stored_manifest_keeps_its_names_and_fields() -> None:
    stored = msgspec.json.decode(Path(__file__).with_name("manifest_renamed.json").read_bytes(), type=Manifest)
    wider = make_dataclass("Wider", [("note", str, "")], bases=(Wide,))
    comparison = compared(ProgramEditor(banks(wider, name="renamed").plan()), stored)
    assert not comparison.at_least(Severity.MEANING)
    assert comparison.current.topics == stored.topics
    assert comparison.accepted().lacking == {"renamed": {"cents": False, "note": False}}
