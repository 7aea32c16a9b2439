"""A step that only has a new name keeps its state."""

from __future__ import annotations

from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, StateMismatch, TestDriver, col, count, session, tumbling
from moldau.streams.editing.editor import ProgramEditor
from moldau.streams.editing.manifest import Manifest
from moldau.streams.editing.memory_storage import MemoryStorage
from moldau.streams.editing.storage import TaskProgress
from tests.streams.editing.test_edits import START, Account, started, totals, written


def as_released(manifest: Manifest) -> Manifest:
    """Return a manifest without what earlier releases did not store."""
    content = msgspec.to_builtins(manifest)
    del content["direct_views"]
    for entry in (*content["stages"].values(), *content["outputs"].values()):
        for added in ("used", "rows", "layout", "direct", "windows", "key", "has_window_keys"):
            entry.pop(added, None)
    return msgspec.convert(content, Manifest)


def compared(editor: ProgramEditor, stored: Manifest):
    offsets = {("in", 0): TaskProgress(1, "", {})}
    return editor.compare(
        MemoryStorage(
            partitions=1,
            log=lambda _: [[]],
            writer=None,
            fetch_schemas=None,
            offsets=offsets,
            routes=set(),
            stored=stored,
            sent=(),
        )
    )


def counts(**limits: int) -> App:
    app = App("test")
    accounts = app.stream("in", value=Account)
    for name, limit in limits.items():
        accounts.filter(col("cents") > limit).group_by("bank").aggregate(name, n=count())
    return app


def counted(driver: TestDriver, *, rebuild: bool = False, **limits: int) -> dict[str, int]:
    driver.restart(app := counts(**limits), rebuild=rebuild)
    return {name: app.view(name).get("x")["n"] for name in limits}


@pytest.mark.slow
def test_a_table_keeps_its_totals_through_renames_and_a_rebuild(caplog) -> None:
    driver = started(totals())
    for name, expected in ("second", 3), ("totals", 4), ("third", 5):
        driver.restart(totals(name=name))
        driver.send("in", Account("x", 1))
        assert written(driver, "n") == [("x", expected)]
    assert "WARNING" not in caplog.text
    driver.restart(totals(100, name="third"), rebuild=True)
    driver.restart(totals(100, name="fourth"))
    driver.send("in", Account("x", 101))
    assert written(driver, "n") == [("x", 1), ("x", 2), ("y", None)]


def test_a_new_step_can_take_the_old_name() -> None:
    driver = started(counts(a=0))
    with pytest.raises(StateMismatch, match="step 'a': it is new"):
        driver.restart(counts(a=100, b=0))
    assert counted(driver, a=100, b=0, rebuild=True) == {"a": 1, "b": 2}
    assert counted(driver, a=0, b=100) == {"a": 2, "b": 1}
    assert counted(driver, a=100) == {"a": 1}
    assert "test-a-changelog" in driver._manifest.retired  # so a reset deletes it


def test_neither_a_copy_nor_an_edited_step_takes_the_state() -> None:
    stored = ProgramEditor(counts(a=0).plan()).manifest
    for app in counts(b=0, a=0), counts(b=1):
        comparison = compared(ProgramEditor(app.plan()), stored)
        ((step, difference),) = comparison.stages.items()
        assert (comparison.renamed, step.label) == ({}, "b")
        assert "starts empty" in difference.loss


def test_a_step_that_waits_for_final_results_is_renamed_with_its_reader() -> None:
    def editor(name: str) -> ProgramEditor:
        app = App("test")
        minute = timedelta(minutes=1)
        windows = app.stream("in", value=Account).group_by("bank").window(tumbling(minute)).aggregate("w", n=count())
        windows.group_by("bank").window(session(minute)).aggregate(name, n=count()).to("out")
        return ProgramEditor(app.plan())

    comparison = compared(editor("new"), as_released(editor("old").manifest))
    assert (comparison.renamed, comparison.stages) == ({"new": "old", "new-final": "old-final"}, {})


def test_default_names_follow_also_in_the_manifest_of_an_earlier_release() -> None:
    def editor(name: str) -> ProgramEditor:
        app = App("test")
        moves = app.stream("in", value=Account)
        banks = app.table("banks", value=Account)
        sums = moves.group_by("bank").aggregate(name, n=count())
        sums.join(banks, on="bank", prefix="b_").group_all().aggregate("all", n=count()).to("out")
        moves.join(sums, prefix="s_").to("looked-up")
        joined = moves.join(banks, on="bank", prefix="b_", name=f"{name}-banks")
        joined.group_by_key().aggregate("by-key", n=count())
        return ProgramEditor(app.plan())

    stored = as_released(editor("old").manifest)
    renamed = editor("new")
    for _ in range(2):
        comparison = compared(renamed, stored)
        assert (comparison.stages, comparison.outputs) == ({}, {})
        assert comparison.renamed == {name.replace("old", "new"): name for name in stored.stages if "old" in name}
        assert set(comparison.graph.plan.internal_topics) == stored.topics


def test_joined_tables_can_swap_their_names() -> None:
    def joined(left: str, right: str) -> App:
        app = App("test")
        other = app.table("other", value=Account, name=right)
        app.table("in", value=Account, name=left).join(other, prefix="r_").to("out")
        return app

    driver = started(joined("p", "q"), partitions=1)
    driver.restart(joined("q", "p"))
    driver.send("other", Account("x", 1), key="a")
    assert written(driver, "cents") == [("a", 10)]


def test_waiting_records_stay_and_are_known_to_wait() -> None:
    def merged(name: str) -> App:
        app = App("test")
        first, second = (app.stream(topic, value=Account, idle=None) for topic in ("in", "other"))
        (first.merge(second, name=name) if name else first).to("out")
        return app

    driver = TestDriver(merged("old"), now_ms=START)
    driver.send("in", Account("x", 1), key="a")
    driver.restart(merged("new"))
    driver.advance(timedelta(seconds=1))
    with pytest.raises(StateMismatch, match="wait in the removed step new"):
        driver.restart(merged(""))
    driver.restart(merged("new"))
    driver.send("other", Account("x", 2), key="b")
    assert written(driver, "cents") == [("a", 1)]


@pytest.mark.slow
def test_a_sql_view_keeps_its_state_and_fills_a_new_topic_without_history() -> None:
    def script(name: str, topic: str) -> App:
        app = App("test")
        app.sql(f"""CREATE TABLE moves (bank TEXT) WITH (topic = 'in');
            CREATE MATERIALIZED VIEW {name} WITH (topic = '{topic}') AS SELECT bank, count(*) n FROM moves GROUP BY 1;
            CREATE MATERIALIZED VIEW most AS SELECT max(n) AS n FROM {name}""")
        return app

    driver = started(script("first", "out"), partitions=1)
    driver.restart(script("second", "out"))
    driver.send("in", Account("x", 1))
    assert written(driver, "n") == [("x", 3)]
    for records in driver._log("in"):
        records[:] = [None] * len(records)  # a replay would fail
    driver.restart(script("third", "third"), rebuild=True)
    assert written(driver, "n", "third") == [("x", 3), ("y", 1), ("z", 1)]
