"""Which edits stop a program, and what a rebuild writes, on the test driver."""

from __future__ import annotations

from datetime import timedelta

import msgspec
import pytest

from moldau.streams import (
    App,
    StateMismatch,
    TaskFailed,
    TestDriver,
    col,
    count,
    count_distinct,
    session,
    sum,
    top,
    tumbling,
)
from moldau.streams.editing.decision import OnEdit
from moldau.streams.editing.memory_storage import MemoryStorage
from moldau.streams.editing.storage import TopicExtent

START = 1_700_000_400_000
MINUTE = 60_000
KEEPS_WINDOWS = {"moldau.rebuild.windows": "keep"}  # test_revised_windows.py has the tests of the other value


class Account(msgspec.Struct):
    bank: str
    cents: int


def program(build) -> App:
    app = App("test")
    build(app)
    return app


def large(limit: int, calls: list | None = None) -> App:
    app = App("test")
    accounts = app.table("in", value=Account)
    accounts = accounts if calls is None else accounts.peek(calls.append)
    accounts.filter(col("cents") > limit).group_by("bank").aggregate("large", cents=sum("cents")).to("out")
    return app


def totals(limit: int = 0, name: str = "totals", **columns) -> App:
    app = App("test")
    kept = app.stream("in", value=Account).filter(lambda account: account.cents > limit)
    kept.group_by("bank").aggregate(name, n=count(), **columns).to("out")
    return app


def started(app: App, partitions: int = 3) -> TestDriver:
    driver = TestDriver(app, partitions=partitions, now_ms=START)
    for key, account in {"a": ("x", 10), "b": ("x", 200), "c": ("y", 20), "d": ("z", 300)}.items():
        driver.send("in", Account(*account), key=key)
    driver.read("out")
    return driver


def written(driver: TestDriver, field: str, topic: str = "out") -> list:
    driver.run()
    return sorted((each.key.decode(), each.value and each.json()[field]) for each in driver.read(topic))


def ones_at(*minutes: int) -> list:
    """Return what `written` gives for windows with the count 1, whose keys have these minutes."""
    return [(f'["x",{START + minute * MINUTE}]', 1) for minute in minutes]


@pytest.mark.slow
def test_an_edited_filter_of_a_table_stops_until_a_rebuild_writes_the_differences() -> None:
    calls = []
    driver = started(large(0, calls))
    with pytest.raises(StateMismatch, match=r"step 'large'.*--rebuild`$"):
        driver.restart(large(100))
    driver.restart(large(100, calls), rebuild=True)
    assert (written(driver, "cents"), len(calls)) == ([("x", 200), ("y", None)], 4)
    driver.send("in", None, key="a")
    driver.send("in", Account("x", 201), key="b")
    assert written(driver, "cents") == [("x", 201)]


def test_a_change_on_a_stream_applies_from_now_on_until_a_later_rebuild(caplog) -> None:
    driver = started(totals(0))
    driver.restart(totals(100))
    driver.send("in", Account("x", 500))
    assert written(driver, "n") == [("x", 3)]
    assert "applies from now on" in caplog.text
    driver.restart(totals(100), rebuild=True)
    assert written(driver, "n") == [("x", 2), ("y", None)]


def test_keep_state_accepts_an_edit_for_good_but_no_other_layout() -> None:
    driver = started(totals(0))
    with pytest.raises(StateMismatch, match="it holds") as stop:
        driver.restart(totals(0, cents=count_distinct("cents")), keep_state=True)
    assert "--keep-state" not in str(stop.value)
    driver.restart(totals(100), keep_state=True)
    driver.restart(rebuild=True)
    assert written(driver, "n") == []


def test_rebuilding_all_repairs_state_that_was_kept_by_mistake(monkeypatch, caplog) -> None:
    driver = started(large(0), partitions=1)
    monkeypatch.setattr("moldau.streams.editing.memory_storage.MemoryStorage.has_rights", lambda *_: False)
    driver.restart(large(100), keep_state=True)
    assert (driver.read("out"), "becomes wrong" in caplog.text) == ([], True)
    driver._edit(large(100).plan(), OnEdit.REBUILD_ALL)
    driver.restart()
    assert written(driver, "cents") == [("x", 200), ("y", None)]


@pytest.mark.slow
def test_a_table_that_is_removed_and_added_again_gets_its_whole_totals() -> None:
    driver = started(totals())
    for limit, name, expected in (-1, "other", 3), (0, "totals", 4):
        with pytest.raises(StateMismatch, match=f"step '{name}'"):
            driver.restart(totals(limit, name))
        driver.restart(totals(limit, name), rebuild=True)
        driver.send("in", Account("x", 1))
        assert written(driver, "n") == [("x", expected)]


def test_a_step_after_a_stored_table_starts_from_its_rows() -> None:
    def build(app: App, *, regroups: bool) -> None:
        counts = app.stream("in", value=Account).group_by("bank").aggregate("counts", n=count())
        if regroups:
            counts.group_by("n").aggregate("sizes", banks=count()).to("out")

    driver = started(program(lambda app: build(app, regroups=False)))
    edited = program(lambda app: build(app, regroups=True))
    with pytest.raises(StateMismatch, match="would miss the existing rows of counts"):
        driver.restart(edited)
    for records in driver._log("in"):
        records[:] = [each._replace(value=b"unreadable") for each in records]
    driver.restart(edited, rebuild=True)
    assert written(driver, "banks") == [("1", 2), ("2", 1)]


def test_a_failed_rebuild_leaves_the_earlier_version_able_to_run() -> None:
    driver = started(totals())
    with pytest.raises(TaskFailed):
        driver.restart(totals(None), rebuild=True)
    driver.restart(totals())
    driver.send("in", Account("x", 1))
    assert written(driver, "n") == [("x", 3)]


@pytest.mark.parametrize("declared", [(), ("small", "large", "all")])
def test_rows_leave_the_topics_of_an_edited_route(declared) -> None:
    def routed(choose) -> App:
        return program(lambda app: app.table("in", value=Account).to(choose, topics=declared))

    driver = started(routed(lambda account: "small" if account.cents < 100 else "large"))
    driver.read("small"), driver.read("large")
    driver.restart(routed(lambda _: "large"), rebuild=True)
    assert written(driver, "cents", "small") == [("a", None), ("c", None)]
    assert written(driver, "cents", "large") == [("a", 10), ("c", 20)]


def test_an_exploded_row_is_written_whole() -> None:
    def best(n: int) -> App:
        app = App("test")
        app.stream("in", value=Account).group_by("bank").aggregate("best", of=top(n, by="cents")).explode("of").to(
            "out"
        )
        return app

    driver = started(best(1))
    driver.restart(best(2), rebuild=True)
    assert written(driver, "cents") == [("x", 10), ("x", 200)]


def windows(minutes: int = 1, grace: int = 0, **columns) -> App:
    app = App("test", settings=KEEPS_WINDOWS)
    grouped = (
        app.stream("in", value=Account)
        .group_by("bank")
        .window(tumbling(timedelta(minutes=minutes)), timedelta(minutes=grace))
    )
    grouped.aggregate("windows", n=count(), **columns).to("out")
    return app


@pytest.mark.slow
@pytest.mark.parametrize("partitions", [1, 3])
def test_closed_windows_are_not_repeated_and_open_ones_have_all_records(partitions) -> None:
    driver = started(windows(), partitions)
    driver.advance(timedelta(minutes=2))
    assert len(driver.read("out")) == 3
    driver.restart(windows(cents=sum("cents")), rebuild=True)
    driver.send("in", Account("x", 7))
    driver.restart(windows(total=sum("cents")), rebuild=True)
    driver.send("in", Account("x", 1))
    driver.advance(timedelta(minutes=2))
    assert written(driver, "total") == [(f'["x",{START + 2 * MINUTE}]', 8)]


def test_smaller_windows_cover_the_window_that_was_open() -> None:
    driver = TestDriver(windows(10), now_ms=START)
    for minute in (0, 10, 11, 12):
        driver.send("in", Account("x", 1), at=START + minute * MINUTE)
    driver.read("out")
    driver.restart(windows(1), rebuild=True)
    assert written(driver, "n") == ones_at(10, 11)


@pytest.mark.slow
@pytest.mark.parametrize("is_filtered", [False, True])
def test_a_lookup_that_is_added_later_has_the_earlier_rows(is_filtered) -> None:
    def build(app: App) -> None:
        accounts = app.table("in", value=Account, name="accounts")
        table = accounts.filter(col("cents") > 100) if is_filtered else accounts
        app.stream("visits").join(table, name="visited").to("out")

    driver = started(program(lambda app: app.table("in", value=Account, name="accounts")))
    with pytest.raises(StateMismatch, match="would miss the existing rows"):
        driver.restart(program(build))
    driver.restart(program(build), rebuild=True)
    driver.send("visits", {}, key="b")
    assert written(driver, "cents") == [("b", 200)]


def test_a_kept_lookup_gets_the_rows_that_were_unread_at_a_rebuild() -> None:
    def visits(limit: int) -> App:
        app = App("test")
        accounts = app.table("in", value=Account)
        app.stream("calls").join(accounts).filter(col("cents") > limit).group_all().aggregate("all", n=count())
        app.stream("visits").join(accounts).to("out")
        return app

    driver = started(visits(0), partitions=1)
    driver.put("in", Account("x", 500), key="e")
    driver.restart(visits(100), rebuild=True)
    driver.run()
    driver.send("visits", {}, key="e")
    assert written(driver, "cents") == [("e", 500)]


def test_state_that_depends_on_the_clock_is_not_rebuilt() -> None:
    driver = started(totals(ttl=timedelta(hours=1)))
    with pytest.raises(StateMismatch, match=r"totals has ttl=.*Nothing was changed.*--keep-state.*reset"):
        driver.restart(totals(100, ttl=timedelta(hours=1)), rebuild=True)


@pytest.mark.slow
@pytest.mark.parametrize("changes", [None, "debezium"])
def test_without_history_a_lookup_starts_from_the_stored_rows(changes, monkeypatch) -> None:
    def visits(limit: int, *, counts: bool = False) -> App:
        app = App("test")
        accounts = app.table("in", value=Account, changes=changes).filter(col("cents") > limit)
        joined = app.stream("visits").join(accounts)
        (joined.group_all().aggregate("all", n=count()) if counts else joined).to("out")
        return app

    def extent(storage, topic):
        held = [range(len(each) if topic == "in" else 0, len(each)) for each in storage.log(topic)]
        return TopicExtent("", held)

    driver = started(visits(100))
    driver.send("visits", {}, key="b")
    driver.advance(timedelta(minutes=1))
    monkeypatch.setattr(MemoryStorage, "extent", extent)
    with pytest.raises(StateMismatch, match="no longer holds"):
        driver.restart(visits(0, counts=True), rebuild=True)
    driver.restart(visits(0), rebuild=True)
    driver.send("in", Account("y", 21), key="c")
    for key in "ac":
        driver.send("visits", {}, key=key)
    assert written(driver, "cents") == [("a", 10), ("b", 200), ("c", 21)]


@pytest.mark.parametrize("name", ["renamed", None])
def test_a_record_that_waits_in_a_replaced_or_removed_step_is_written(name) -> None:
    def merged(name: str | None) -> App:
        app = App("test")
        first, second = (app.stream(topic, value=Account, idle=None) for topic in ("in", "other"))
        second = second if name == "both" else second.filter(col("cents") > 0)
        (first if name is None else first.merge(second, name=name)).to("out")
        return app

    driver = TestDriver(merged("both"), now_ms=START)
    driver.send("in", Account("x", 1), key="a")
    with pytest.raises(StateMismatch, match="records that wait in"):
        driver.restart(merged(name))
    driver.restart(merged(name), rebuild=True)
    driver.send("other", Account("x", 2), key="b", at=START + 1)
    assert written(driver, "cents") == [("a", 1)]


def test_the_temporary_results_of_a_replay_are_not_written() -> None:
    def paired(limit: int) -> App:
        app = App("test")
        left = app.stream("in", value=Account).filter(col("cents") > limit)
        left.join(app.stream("other", value=Account), ttl=timedelta(hours=1), how="left", prefix="r_").to("out")
        return app

    driver = TestDriver(paired(0), now_ms=START)
    for topic in ("other", "in"):
        driver.send(topic, Account("x", 5), key="a")
    driver.restart(paired(1), rebuild=True)
    assert written(driver, "r_cents") == [("a", 5)]


def test_the_order_of_a_set_is_no_edit() -> None:
    def chosen(*banks: str) -> App:
        return program(lambda app: app.table("in", value=Account).filter(col("bank").is_in(banks)).to("out"))

    driver = started(chosen("x", "y"))
    driver.restart(chosen("y", "x"))
    with pytest.raises(StateMismatch, match="output 'out'"):
        driver.restart(chosen("y", "z"))


def test_a_key_that_has_moved_to_another_partition_keeps_its_newest_row() -> None:
    driver = TestDriver(program(lambda app: app.table("in", value=Account).to("out")), partitions=2)
    for cents, partition in enumerate((1, 0)):
        driver.send("in", Account("x", cents), key="a", at=START + cents, partition=partition)
    driver.read("out")
    driver._edit(driver._plan, OnEdit.REBUILD_ALL)
    driver.restart()
    assert written(driver, "cents") == []


@pytest.mark.parametrize("changes", [None, "debezium"])
def test_a_field_that_is_added_to_a_table_stops_its_stored_rows(changes) -> None:
    class Bank(msgspec.Struct):
        bank: str

    def stored(value) -> App:
        return program(lambda app: app.table("in", value=value, name="rows", changes=changes))

    driver = started(stored(Bank))
    edited = stored(Account)
    with pytest.raises(StateMismatch, match="step 'rows'"):
        driver.restart(edited)
    driver.restart(edited, rebuild=True)
    assert edited.view("rows").get("a")["cents"] == 10


@pytest.mark.parametrize("columns", [{}, {"amounts": count_distinct("cents")}])
def test_a_longer_grace_period_repeats_no_window(columns) -> None:
    driver = TestDriver(windows(**columns), now_ms=START)
    for minute in range(3):
        driver.send("in", Account("x", 1), at=START + minute * MINUTE)
    driver.restart(windows(grace=10, **columns), rebuild=True)
    driver.advance(timedelta(hours=1))
    assert written(driver, "n") == ones_at(0, 1, 2)


def test_a_shorter_gap_divides_the_open_session() -> None:
    def visits(minutes: int) -> App:
        app = App("test")
        grouped = app.stream("in", value=Account).group_by("bank").window(session(timedelta(minutes=minutes)))
        grouped.aggregate("visits", n=count()).to("out")
        return app

    driver = TestDriver(visits(10), now_ms=START)
    for minute in (0, 2, 4):
        driver.send("in", Account("x", 1), at=START + minute * MINUTE)
    driver.restart(visits(1), rebuild=True)
    driver.advance(timedelta(hours=1))
    assert written(driver, "n") == ones_at(1, 3, 5)


def test_keys_with_an_earlier_schema_are_not_deleted(caplog) -> None:
    def keyed(kind) -> App:
        key = msgspec.defstruct("Key", [("id", kind)])
        return program(lambda app: app.table("in", value=Account).to("out", key_format="avro", key_type=key))

    driver = started(keyed(str))
    driver.restart(keyed(str | None), rebuild=True)
    assert [each.value is not None for each in driver.read("out")] == [True] * 4
    assert "the key schema has changed" in caplog.text


def test_a_tombstone_goes_to_each_partition_that_has_the_row() -> None:
    driver = started(large(0))
    for partition in range(3):
        driver._write("out", b"y", b"{}", partition=partition)
    driver.restart(large(100), rebuild=True)
    assert [each.partition for each in driver.read("out") if each.value is None] == [0, 1, 2]


@pytest.mark.slow
@pytest.mark.old_defaults
def test_old_records_do_not_wait_behind_another_partition_in_a_rebuilt_lookup() -> None:
    def visits(limit: int) -> App:
        app = App("test")
        moves = app.stream("in", value=Account).filter(col("cents") > limit)
        app.stream("visits").join(moves.group_by("bank").aggregate("moves", n=count())).to("out")
        return app

    driver = TestDriver(visits(0), partitions=2, now_ms=START)
    for index in range(6):
        driver.put("in", Account("x", 5), at=START + index // 2, partition=index % 2)
        driver.send("visits", {}, key="x", at=START + index // 2, partition=index % 2)
    driver.restart(visits(1), rebuild=True)
    driver.advance(timedelta(minutes=1))
    assert written(driver, "n") == [("x", n) for n in (2, 2, 4, 4, 6, 6)]


def test_a_step_that_moves_across_a_merge_applies_once_to_waiting_records() -> None:
    def doubled(*, before: bool) -> App:
        app = App("test")
        first, second = (app.stream(topic, value=Account) for topic in ("in", "other"))
        merged = first.select(cents=col("cents") * (1 + before)).merge(second.select("cents"))
        merged.select(cents=col("cents") * (2 - before)).to("out")
        return app

    driver = TestDriver(doubled(before=True), now_ms=START)
    driver.send("in", Account("x", 5), key="a")
    driver.restart(doubled(before=False), rebuild=True)
    driver.advance(timedelta(minutes=1))
    assert written(driver, "cents") == [("a", 10)]


@pytest.mark.old_defaults
def test_smaller_windows_before_a_processor_cover_the_window_that_was_open() -> None:
    def alerts(minutes: int) -> App:
        app = App("test")
        grouped = app.stream("in", value=Account).group_by("bank").window(tumbling(timedelta(minutes=minutes)))
        results = grouped.aggregate("windows", n=count()).group_by("bank")
        results.process("alerts", lambda row, ctx: ctx.emit({"n": row.n}), value=dict).to("out")
        return app

    driver = TestDriver(alerts(10), now_ms=START)
    for minute in (0, 10, 11, 12):
        driver.send("in", Account("x", 1), at=START + minute * MINUTE)
    driver.restart(alerts(1), rebuild=True)
    assert written(driver, "n") == [("x", 1)] * 3


def test_a_rebuild_shows_the_errors_of_skipped_records(caplog) -> None:
    def filtered(function) -> App:
        return program(lambda app: app.table("in", value=Account, errors="skip").filter(function).to("out"))

    started(filtered(lambda account: account.cents)).restart(filtered(lambda account: account.cent), rebuild=True)
    assert "AttributeError" in caplog.text


@pytest.mark.parametrize("partitions", [1, 3])
def test_old_spellings_of_keys_are_deleted_first_or_warned_about(partitions: int, caplog) -> None:
    def by_cents(kind: type) -> App:
        app = App("test")
        row = msgspec.defstruct("Row", [("cents", kind)])
        app.stream("in", value=row).group_by("cents").aggregate("counts", n=count()).to("out")
        return app

    driver = started(by_cents(int), partitions)
    driver.restart(by_cents(float), rebuild=True)
    assert ("the rebuild deleted some keys of" in caplog.text) == (partitions > 1)
    if partitions == 1:
        assert [record.value is None for record in driver.read("out")] == [True] * 4 + [False] * 4
