"""An aggregation keeps its other columns when columns are added, removed, moved or renamed."""

from __future__ import annotations

from datetime import timedelta
from decimal import Decimal

import msgspec
import pytest

from moldau import streams as s
from moldau.streams import App, StateMismatch, TestDriver, col
from moldau.streams.dsl.column_layout import CellOrder, ColumnLayout
from moldau.streams.editing.editor import OnEdit, ProgramEditor
from moldau.streams.editing.memory_storage import MemoryStorage
from moldau.streams.editing.storage import TopicExtent
from tests.streams.editing.test_cluster_rebuilds import cluster  # noqa: F401
from tests.streams.editing.test_edits import START, totals
from tests.streams.editing.test_renames import as_released

HOUR = timedelta(hours=1)
N = s.count()
CENTS = s.sum("cents")
KINDS = s.count_distinct("cents")
slow = pytest.mark.slow


class Sale(msgspec.Struct):
    shop: str
    cents: int
    weight: float = 0.5
    tax: Decimal = Decimal(2)
    tags: list[str] = []


# The arguments of `window` and `aggregate` that select each engine.
ENGINES = {
    "partial": (None, {}),
    "stored": (None, {"kinds": KINDS}),
    "partial windows": (s.hopping(2 * HOUR, HOUR), {}),
    "stored windows": (s.tumbling(HOUR), {"kinds": KINDS}),
    "sessions": (s.session(HOUR), {}),
    "sliding": (s.sliding(HOUR), {}),
}
engines = pytest.mark.parametrize(
    "engine", [pytest.param(name, marks=[slow] * bool(window)) for name, (window, _) in ENGINES.items()]
)


def sales(engine="partial", then=lambda table: table, emit="update", source=App.stream, **columns) -> App:
    app = App("test")
    window, fixed = ENGINES[engine]
    grouped = source(app, "in", value=Sale).group_by("shop")
    grouped = grouped if window is None else grouped.window(window, emit=emit)
    then(grouped.aggregate("totals", **columns, **fixed)).to("out")
    return app


def started(app: App, **options) -> TestDriver:
    driver = TestDriver(app, now_ms=START, **options)
    sell(driver, 1)
    return driver


def sell(driver: TestDriver, cents: int, names: str = "", weight: float = 0.5) -> list:
    """Send a sale, and return some columns of the last result."""
    driver.send("in", Sale("a", cents, weight), key=str(cents), at=START)
    results = driver.read("out")
    return [results[-1].json()[name] for name in names.split()]


def leave_waiting(driver: TestDriver, rows: list[Sale]) -> None:
    """Commit sales to the repartition topic, and no further."""
    for row in rows:
        driver.put("in", row, at=START)
    driver._engine.handover.limit_bytes = 0
    position = driver._positions["in", 0]
    driver._feed("in", {0: driver._log("in")[0][position:]})
    driver._engine.commit(driver.now_ms)


def as_first_release(driver: TestDriver) -> None:
    driver._manifest = as_released(ProgramEditor(driver._plan).manifest)


@engines
def test_columns_are_added_moved_renamed_removed_and_added_again(engine) -> None:
    driver = started(sales(engine, cents=CENTS, n=N, avg=s.mean("cents")))
    added = sales(engine, low=s.min("cents"), mean=s.mean("cents"), n=N, tax=s.sum("tax"), cents=CENTS)
    with pytest.raises(StateMismatch, match=r"column low is new.*--rebuild.*--keep-state"):
        driver.restart(added)
    driver.restart(added, keep_state=True)
    *others, tax = sell(driver, 3, "low mean n cents tax")
    assert (others, Decimal(tax)) == ([3, 2.0, 2, 4], 2)
    driver.restart(sales(engine, n=N, low=s.min("cents")))
    driver.restart(sales(engine, cents=CENTS, n=N, low=s.min("cents")), keep_state=True)
    assert sell(driver, 10, "cents n low") == [10, 3, 3]
    driver.restart(keep_state=True)
    driver.restart(rebuild=True)
    assert sell(driver, 100, "cents n low") == [114, 4, 1]
    assert not driver._manifest.layouts["totals"].is_edited


@pytest.mark.essential
@slow
@engines
def test_waiting_records_snapshots_and_spilled_state_of_the_first_release(engine) -> None:
    driver = started(sales(engine, avg=s.mean("cents"), cents=s.sum("cents", null_if_empty=True), n=N), memory_bytes=1)
    many = [Sale(shop, 1) for shop in ["a"] * 500 + list(map(str, range(70)))]  # they travel as chunks or fragments
    leave_waiting(driver, many)
    leave_waiting(driver, many[:1])
    as_first_release(driver)
    driver.restart(sales(engine, weight=s.sum("weight"), n=N), keep_state=True)
    driver.run()
    assert {record.json()["weight"] for record in driver.read("out")} == {0}
    leave_waiting(driver, many)
    driver.run()
    driver.save()
    driver.restart()
    assert sell(driver, 1, "n weight") == [1003, 250.5]


@slow
@pytest.mark.parametrize("engine", list(ENGINES)[2:])
def test_a_window_that_idleness_has_closed_is_corrected(engine) -> None:
    driver = started(sales(engine, emit="close", n=N), strict_clock=True)
    driver.advance(2 * HOUR)
    assert driver.read("out")
    driver.restart(sales(engine, emit="close", first=s.first("cents"), rows=N), keep_state=True)
    driver.send("in", Sale("a", 5), at=START)
    driver.advance(2 * HOUR)
    assert driver.read("out")[-1].json().items() >= {"first": 5, "rows": 2}.items()


def test_a_long_session_keeps_the_values_of_its_columns() -> None:
    driver = started(sales("sessions", n=N, kinds=KINDS))
    leave_waiting(driver, [Sale("a", cents) for cents in range(600)])
    driver.run()
    driver.restart(sales("sessions", median=s.quantile("cents", 0.5), prices=KINDS, cents=CENTS), keep_state=True)
    assert sell(driver, 7, "median prices cents") == [7, 600, 7]
    driver.restart(sales("sessions", cents=CENTS))
    assert sell(driver, 7, "cents") == [14]
    driver.restart(sales("sessions", kinds=KINDS), keep_state=True)
    assert sell(driver, 7, "kinds") == [1]


def test_a_sum_of_floats_stays_exact() -> None:
    driver = started(sales(avg=s.mean("cents"), weight=s.sum("weight"), cents=CENTS, ttl=HOUR))
    sell(driver, 1, weight=1e30)
    as_first_release(driver)
    driver.restart(sales(kilos=s.sum("weight"), n=N, ttl=HOUR), keep_state=True)
    assert sell(driver, 1, "kilos n", weight=-1e30) == [0.5, 1]


def test_the_first_release_has_not_recorded_the_type_of_a_removed_sum() -> None:
    app = sales(cents=CENTS, avg=s.mean("cents"))
    edited = sales(avg=s.mean("cents"))
    as_first_release(driver := started(app))
    with pytest.raises(StateMismatch, match="start the unedited program once"):
        driver.restart(edited, keep_state=True)
    driver.restart(app)
    driver.restart(edited)
    assert sell(driver, 3, "avg") == [2]


@pytest.mark.slow
def test_an_aggregation_of_a_table_may_lose_a_column_but_computes_a_new_one_from_the_rows() -> None:
    driver = started(sales("stored", source=App.table, n=N, low=s.min("cents")))
    sell(driver, 2)
    driver.restart(sales("stored", source=App.table, low=s.min("cents")), keep_state=True)
    driver.send("in", None, key="1")
    assert sell(driver, 3, "low kinds") == [2, 2]
    added = sales("stored", source=App.table, cents=CENTS)
    with pytest.raises(StateMismatch, match="would subtract"):
        driver.restart(added)
    driver.restart(added, keep_state=True)
    assert sell(driver, 4, "cents") == [9]


@pytest.mark.slow
def test_a_later_aggregation_continues_or_is_computed_from_the_kept_table() -> None:
    def summed(table):
        return table.group_all().aggregate("all", n=s.sum("n"))

    def ranked(table):
        return table.group_all().aggregate("all", best=s.top(2, by="n"))

    driver = started(sales(then=summed, n=N))
    driver.restart(sales(then=summed, cents=CENTS, n=N), keep_state=True)
    assert sell(driver, 2, "n") == [2]
    driver = started(sales(then=ranked, n=N))
    with pytest.raises(StateMismatch, match="'all': its rows have the old columns of totals"):
        driver.restart(sales(then=ranked, cents=CENTS, n=N))
    driver.restart(sales(then=ranked, cents=CENTS, n=N), keep_state=True)
    ((best,),) = sell(driver, 2, "best")
    assert (best["n"], best["cents"]) == (2, 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("engine", "columns", "message"),
    [
        ("partial", {"n": CENTS}, "rename the column to start anew"),
        ("partial", {"n": N, "kinds": KINDS}, "aggregate them separately"),
        ("stored", {"n": N, "last": s.last()}, "with --once first"),
        ("stored", {"n": N, "unknown": s.count(where=col("weight").is_null())}, "with --once first"),
    ],
)
def test_a_rejected_edit_changes_nothing(engine, columns, message) -> None:
    driver = started(sales(engine, n=N))
    leave_waiting(driver, [Sale("a", 1)])
    with pytest.raises(StateMismatch, match=message):
        driver.restart(sales(engine, **columns), keep_state=True)
    driver.restart(sales(engine, n=N))
    assert sell(driver, 1, "n") == [3]


def test_a_later_step_is_rebuilt_from_a_table_that_loses_a_column(monkeypatch) -> None:
    def ranked(table):
        return table.group_all().aggregate("all", best=s.top(2, by="n"))

    def expired(storage, topic):
        return TopicExtent("", [range(topic == "in", len(records)) for records in storage.log(topic)])

    driver = started(sales(then=ranked, cents=CENTS, n=N))
    driver.restart(keep_state=True)
    monkeypatch.setattr(MemoryStorage, "extent", expired)
    driver.restart(sales(then=ranked, n=N), rebuild=True)
    assert sell(driver, 5, "best") == [[{"shop": "a", "n": 2}]]
    assert driver._manifest.layouts["totals"].is_edited


def test_a_table_output_that_would_lack_a_name_or_keep_other_rows_stops_the_program() -> None:
    with pytest.raises(StateMismatch, match="output 'out'"):
        started(sales(n=N)).restart(sales(rows=N))
    with pytest.raises(StateMismatch, match="output 'out'"):
        started(sales(then=lambda table: table.filter(col("n") > 5), n=N, cents=CENTS)).restart(sales(n=N))


def test_the_loss_is_named_and_a_step_that_rejects_its_state_keeps_its_layout() -> None:
    driver = started(sales(n=N))
    editor = ProgramEditor(sales(cents=CENTS, n=N).plan())
    storage = MemoryStorage(
        partitions=1,
        log=driver._log,
        writer=None,
        fetch_schemas=None,
        offsets={},
        routes=set(),
        stored=ProgramEditor(driver._plan).manifest,
        sent=(),
    )
    comparison = editor.compare(storage)
    assert [difference.loss for difference in comparison.stages.values()] == ["column cents counts only future records"]
    storage.save(comparison.accepted())
    editor.distrust(storage, "totals")
    assert editor.compare(storage).accepted().layouts["totals"].cells == ("n", "cents")


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["partial", "stored"])
def test_edited_state_is_rejected_without_its_layout(engine) -> None:
    driver = started(sales(engine, n=N, cents=CENTS))
    driver.restart(sales(engine, n=N))
    driver.restart(sales(engine, n=N, cents=CENTS), keep_state=True)
    sell(driver, 1)
    driver._manifest = None
    with pytest.raises(StateMismatch, match="after column edit 2"):
        driver.restart(keep_state=True)


def test_the_stored_sample_is_read() -> None:
    stored = b'{"cells":["n",null,"cents"],"first_cells":["n","low"],"earlier_shapes":["n=count(), low=min(x) by ()"]}'
    order = CellOrder(msgspec.json.decode(stored, type=ColumnLayout), ["cents", "n"], [0, 0])
    rows = [b"\x92\x02\x09", b"\x93\x03\xc0\x07"]
    assert [msgspec.msgpack.decode(order.reordered(row)) for row in rows] == [[0, 2], [7, 3]]


@slow
def test_a_cluster_needs_no_history_and_survives_a_crash_after_the_manifest(cluster, monkeypatch) -> None:  # noqa: F811
    def crash(*_) -> None:
        raise SystemExit

    cluster.run(totals(low=s.min("cents")))
    cluster.expire_input()
    with monkeypatch.context() as patch:
        patch.setattr("moldau.streams.dsl.plan.ExecutionPlan.use_layouts", crash)
        with pytest.raises(SystemExit):
            cluster.run(totals(high=s.max("cents")), OnEdit.KEEP_STATE)
    cluster.put(e=("x", 5))
    cluster.run(totals(high=s.max("cents")))
    assert cluster.output("n")[-1] == ("x", 3)
