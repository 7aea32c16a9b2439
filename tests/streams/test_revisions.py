"""With the newest defaults, late records revise results for a bounded time, and what is still dropped is kept.

`generated/test_any_order.py` compares the final results of each kind of step with DuckDB's.
"""

from collections import Counter
from datetime import timedelta
from random import Random

import msgspec
import pytest

from moldau.serialization.retractions import is_retraction, revision_of
from moldau.streams import App, TestDriver, col, count, count_distinct, hopping, last, session, sum, top, tumbling
from moldau.streams.runtime.status import described
from tests.connect.corrections import final_results
from tests.support.scale import seed_range

SECOND = 1000
MINUTE = 60 * SECOND
HOUR = 60 * MINUTE
DAY = 24 * HOUR
NOW = 1_800_000_000_000
ONE_MINUTE = timedelta(minutes=1)

WINDOWS = {
    "tumbling": (tumbling(ONE_MINUTE), count()),
    "hopping": (hopping(2 * ONE_MINUTE, every=ONE_MINUTE), count()),
    "stored": (tumbling(ONE_MINUTE), count_distinct("at")),
    "session": (session(timedelta(seconds=10)), count()),
}


class View(msgspec.Struct):
    page: str
    at: int


def views(app, **options):
    return app.stream("views", value=View, timestamp="at", **options)


def counts(app, kind="tumbling", **options):
    window, column = WINDOWS[kind]
    return views(app).group_by("page").window(window, **options).aggregate("counts", n=column)


def driver_of(app, **options):
    return TestDriver(app, now_ms=NOW, strict_clock=True, **options)


def send_at(driver, offset_ms, page="/", **options):
    """Send a view of the current time, after moving the clock to `offset_ms` from its start."""
    driver.now_ms = NOW + offset_ms
    driver.send("views", View(page, driver.now_ms), **options)


def final_counts(records):
    rows = {}
    for record in records:
        row = record.json()
        rows[row["page"], row["window_start"]] = 0 if "moldau.retraction" in dict(record.headers) else row["n"]
    return +Counter(rows)


def stored_entries(driver, topic):
    return {record.key for record in {record.key: record for record in driver._log(topic)[0]}.values() if record.value}


@pytest.mark.parametrize("kind", WINDOWS)
def test_a_result_is_revised_for_a_day_and_a_later_record_is_kept(kind):
    app = App("app")
    counts(app, kind).to("out")
    driver = driver_of(app)
    for hour in range(24):
        send_at(driver, hour * HOUR, "/" if hour == 0 else "/other")
    driver.restart()
    driver.send("views", View("/", NOW + 1))
    assert final_counts(driver.read("out"))["/", NOW] == 2
    # The revision has started another day.
    for hour in range(24, 46):
        send_at(driver, hour * HOUR, "/other")
    driver.send("views", View("/", NOW + 2))
    assert final_counts(driver.read("out"))["/", NOW] == 3
    for hour in range(46, 78):
        send_at(driver, hour * HOUR, "/other")
    driver.restart()
    driver.send("views", View("/", NOW + 3))
    assert final_counts(driver.read("out"))["/", NOW] == 0
    assert driver.dropped == {"late": 1}
    assert [record.decode(View) for record in driver.read("app-late-records")] == [View("/", NOW + 3)]


@pytest.mark.parametrize("kind", WINDOWS)
def test_state_stops_growing_after_its_period(kind):
    app = App("app")
    counts(app, kind, revise_for=timedelta(hours=8)).to("out")
    driver = driver_of(app)
    sizes = []
    for hour in range(48):
        send_at(driver, hour * HOUR)
        sizes.append(len(stored_entries(driver, "app-counts-changelog")))
    assert max(sizes[24:]) <= max(sizes[:24])


@pytest.mark.parametrize("kind", WINDOWS)
def test_the_size_limit_ends_revisions_early_and_says_so(kind):
    app = App("app")
    counts(app, kind, revise_bytes=0).to("out")
    driver = driver_of(app)
    for minute in 0, 5, 10:
        send_at(driver, minute * MINUTE)
    driver.send("views", View("/", NOW + 1))
    assert driver.dropped == {"expired": 1}
    assert len(driver.read("app-late-records")) == 1
    assert NOW <= driver._engine.recent_drops.shortened["counts"] < NOW + 10 * MINUTE


def test_the_stored_values_of_an_aggregate_count_towards_the_size_limit():
    def dropped(values):
        app = App("app")
        counts(app, "stored", revise_bytes=2000).to("out")
        driver = driver_of(app)
        for at in range(values):
            driver.put("views", View("/", NOW + at))
        send_at(driver, 2 * MINUTE)
        driver.send("views", View("/", NOW))
        return driver.dropped

    assert (dropped(10), dropped(100)) == ({}, {"expired": 1})


@pytest.mark.parametrize("memory_bytes", [1 << 30, 0])
@pytest.mark.parametrize("kind", ["tumbling", "hopping"])
def test_files_that_are_read_one_after_another_revise_many_windows_at_once(kind, memory_bytes):
    app = App("app")
    counts(app, kind).to("out")
    driver = driver_of(app, memory_bytes=memory_bytes)
    random = Random(1)
    expected = Counter()
    for _ in range(4):
        for hour in sorted(random.sample(range(1, 720, 18), 30)):
            for page in random.sample("abc", 2):
                driver.put("views", View(page, NOW - (721 - hour) * HOUR))
                for earlier in range(1 + (kind == "hopping")):
                    expected[page, NOW - (721 - hour) * HOUR - earlier * MINUTE] += 1
        send_at(driver, 0, "now")
        driver.save()
        driver.restart()
    records = driver.read("out")
    assert (final_counts(records), driver.dropped) == (expected, {})
    revisions = {}
    for record in records:
        row = record.json()
        number = int(dict(record.headers).get("moldau.revision", 0))
        assert number > revisions.get((row["page"], row["window_start"]), -1)
        revisions[row["page"], row["window_start"]] = number


class Sale(msgspec.Struct):
    item: int
    amount: int
    at: int


def best_sellers():
    app = App("app")
    sales = app.stream("sales", value=Sale, timestamp="at").group_by("item").window(tumbling(ONE_MINUTE))
    totals = sales.aggregate("totals", total=sum("amount")).group_all().window(tumbling(ONE_MINUTE))
    totals.aggregate("best", best=top(2, by="total")).to("out")
    return app


def test_an_outranked_row_wins_when_the_better_ones_are_revised():
    driver = driver_of(best_sellers())
    for item in range(1, 1500):
        driver.put("sales", Sale(item, item, NOW))
    driver.advance(2 * ONE_MINUTE)
    assert len(stored_entries(driver, "app-best-changelog")) < 20
    driver.restart()
    driver.send("sales", Sale(1499, -1499, NOW))
    driver.send("sales", Sale(1498, -1498, NOW))
    best = [[row["item"] for row in record.json()["best"]] for record in driver.read("out")]
    assert best == [[1499, 1498], [1498, 1497], [1497, 1496]]


def test_outranked_rows_are_deleted_with_their_window():
    driver = driver_of(best_sellers())
    for item in range(1, 1500):
        driver.put("sales", Sale(item, item, NOW))
    driver.advance(2 * ONE_MINUTE)
    (outranked,) = (key for key in stored_entries(driver, "app-best-changelog") if key[1:2] == b"n")
    for hour in range(6, 96, 6):
        driver.now_ms = NOW + hour * HOUR
        driver.send("sales", Sale(1, 1, driver.now_ms))
    assert outranked not in stored_entries(driver, "app-best-changelog")


@pytest.mark.parametrize(("defaults", "results"), [("0.7", 1), ("0.6", 0)])
def test_a_quiet_partition_holds_a_window_only_with_the_old_defaults(defaults, results):
    app = App("app", defaults=defaults)
    counts(app, grace=timedelta(0)).to("out")
    driver = driver_of(app, partitions=3)
    for partition in range(3):
        send_at(driver, MINUTE - SECOND, partition=partition)
    send_at(driver, MINUTE, partition=0)
    assert [record.json()["n"] for record in driver.read("out")] == [3] * results


def test_a_processor_gets_its_records_at_once_but_its_timers_wait_for_a_quiet_partition():
    def on_record(view, ctx):
        ctx.emit("record")
        if view.page == "/":
            ctx.set_timer(ctx.time + 100)

    app = App("app")
    pages = views(app).group_by("page")
    pages.process("plain", lambda _, ctx: ctx.emit("record"), value=str).to("plain")
    pages.process("timed", on_record, on_timer=lambda ctx: ctx.emit("timer"), value=str).to("timed")
    driver = driver_of(app, partitions=3)
    send_at(driver, 0, "/other", partition=1)
    send_at(driver, 10, partition=0)
    send_at(driver, 500, "/other", partition=0)
    assert len(driver.read("plain")) == 3
    assert b"timer" not in [record.value for record in driver.read("timed")]
    driver.advance(timedelta(seconds=10))
    assert b"timer" in [record.value for record in driver.read("timed")]


def sorted_processor(grace):
    def report(_, ctx):
        ctx.state = 1
        ctx.emit([(ctx.time - NOW) // SECOND, ctx.is_late])

    app = App("app")
    views(app).group_by("page").process("sorted", report, state=int, value=list, grace=grace).to("out")
    return app


@pytest.mark.parametrize(
    ("grace", "expected"),
    [
        (0, [[18, False], [15, True], [40, False], [5, True]]),
        (10, [[15, False], [18, False], [5, True], [40, False]]),
    ],
)
def test_a_processor_sorts_within_its_grace_and_marks_the_rest(grace, expected):
    driver = TestDriver(sorted_processor(timedelta(seconds=grace)), now_ms=NOW)
    for second in 18, 15, 40, 5:
        driver.send("views", View("/", NOW + second * SECOND))
        driver.restart()
    driver.advance(ONE_MINUTE)
    assert [record.json() for record in driver.read("out")] == expected


def test_a_record_of_another_key_does_not_make_a_record_late():
    driver = TestDriver(sorted_processor(timedelta(0)), now_ms=NOW)
    driver.send("views", View("/a", NOW + 9 * SECOND))
    driver.send("views", View("/b", NOW))
    assert [record.json() for record in driver.read("out")] == [[9, False], [0, False]]


def revise_once(app):
    driver = driver_of(app)
    send_at(driver, 0)
    send_at(driver, 5 * MINUTE, "/other")
    driver.send("views", View("/", NOW + 1))
    return driver


def notes_of(app):
    return [note for step in described(app.plan()).steps for note in step.notes]


def test_a_processor_after_a_window_gets_a_marked_revision():
    app = App("app")
    results = counts(app).group_by("page")
    results.process("alerts", lambda row, ctx: ctx.emit([row.n, ctx.is_revision]), value=list).to("out")
    driver = revise_once(app)
    assert ([record.json() for record in driver.read("out")], driver.dropped) == ([[1, False], [2, True]], {})
    (note,) = notes_of(app)
    assert "alerts" in note
    assert "ctx.is_revision" in note


def test_a_step_that_cannot_take_a_result_back_keeps_the_first_and_counts_the_revision():
    app = App("app")
    counts(app).group_by("page").reduce("last", lambda _, new: new).to("out")
    driver = revise_once(app)
    assert ([record.json()["n"] for record in driver.read("out")], driver.dropped) == ([1], {"revised": 1})
    assert len(driver.read("app-late-records")) == 1
    (note,) = notes_of(app)
    assert "keeps each first result" in note


@pytest.mark.parametrize("defaults", ["0.6", "0.7"])
def test_a_sql_table_writes_its_late_rows_to_its_own_topic(defaults):
    app = App("app", defaults=defaults, settings={"moldau.revise.ms": str(HOUR)})
    app.sql(
        "CREATE TABLE views (page TEXT, at BIGINT) WITH (timestamp = 'at', late_records = 'late-views');"
        "CREATE MATERIALIZED VIEW counts AS SELECT page, window_start, count(*) AS n "
        "FROM TUMBLE(views, at, INTERVAL 1 MINUTE) GROUP BY page, window_start"
    )
    driver = driver_of(app)
    for hour in range(4):
        send_at(driver, hour * HOUR)
    driver.send("views", View("/late", NOW))
    assert [record.decode(View) for record in driver.read("late-views")] == [View("/late", NOW)]
    assert driver.read("app-late-records") == []
    assert {step.view for step in described(app.plan()).steps if step.kind == "aggregate"} == {"counts"}


@pytest.mark.parametrize(("table_lag_ms", "found"), [(0, [2]), (HOUR, [1])])
def test_a_lookup_waits_for_the_grace_of_a_window_unless_the_table_is_far_behind(table_lag_ms, found):
    app = App("app")
    app.stream("clicks", value=View, timestamp="at").join(counts(app), on="page", prefix="last_").to("out")
    driver = driver_of(app)
    for offset_ms in 0, MINUTE + 50 * SECOND, MINUTE + 59 * SECOND:
        driver.now_ms = NOW + offset_ms
        driver.send("views", View("/", driver.now_ms - table_lag_ms))
    driver.advance(timedelta(seconds=2))
    driver.send("clicks", View("/", driver.now_ms))
    driver.advance(timedelta(seconds=5))
    assert [record.json()["last_n"] for record in driver.read("out")] == found


@pytest.mark.parametrize("header", ["moldau.revision", "moldau.retraction", "moldau.early"])
def test_a_second_program_does_not_add_a_correction_to_the_first_result(header):
    app = App("app")
    results = views(app, late_records="late")
    results.merge(app.stream("more", value=View)).group_by("page").aggregate("totals", n=count()).to("totals")
    seen = results.group_by("page").process("each", lambda view, ctx: ctx.emit(view), value=View)
    seen.group_by("page").aggregate("seen", n=count()).to("seen")
    results.to("copy")
    driver = driver_of(app)
    send_at(driver, 0)
    send_at(driver, 1, headers={header: "1"})
    assert [len(driver.read(topic)) for topic in ("totals", "seen", "copy", "late")] == [1, 2, 2, 1]
    assert driver.dropped == {"revised": 1}


@pytest.mark.parametrize("language", ["python", "sql"])
def test_a_table_applies_the_corrections_of_another_program(language):
    app = App("app")
    if language == "sql":
        app.sql("""CREATE TABLE views (page TEXT PRIMARY KEY, "at" BIGINT);
            CREATE MATERIALIZED VIEW out AS SELECT sum("at") AS n FROM views""")
    else:
        app.table("views", value=View).group_all().aggregate("total", n=sum("at")).to("out")
    driver = TestDriver(app)
    for page, at, header in ("a", 3, "x"), ("b", 10, "x"), ("a", 4, "moldau.revision"), ("b", 10, "moldau.retraction"):
        driver.send("views", View(page, at), key=page, headers={header: "1"})
    assert ([record.json()["n"] for record in driver.read("out")][-3:], driver.dropped) == ([13, 14, 4], {})


class Count(msgspec.Struct):
    page: str
    window_start: int
    n: int


def after_revised_counts(second):
    """Return a driver of the second program, which has read a window with the count 1, and its revision to 2."""
    first = App("first")
    counts(first).to("counts")
    driver = driver_of(second)
    for record in revise_once(first).read("counts"):
        driver.send("counts", record.value, key=record.key, at=record.timestamp, headers=dict(record.headers))
    return driver


def test_a_second_program_applies_revisions_with_last(caplog):
    app = App("second")
    results = app.stream("counts", value=Count).filter(col("page") != "")
    latest = results.group_by("page", "window_start").aggregate("latest", n=last("n"))
    latest.group_by("page").aggregate("totals", n=sum("n")).to("totals")
    driver = after_revised_counts(app)
    assert ([record.json()["n"] for record in driver.read("totals")], driver.dropped) == ([1, 2], {})
    assert "has revisions" not in caplog.text


def test_a_filter_of_another_programs_revisions_is_reported(caplog):
    app = App("second")
    app.stream("counts", value=Count).filter(col("n") < 2).to("low")
    after_revised_counts(app)
    assert caplog.text.count("a filter or branch cannot take a result back") == 1


@pytest.mark.parametrize("kind", ["tumbling", "hopping", "session"])
@pytest.mark.parametrize(("key", "rows"), [("page", "one"), (col("window_start") // SECOND, "all"), (None, "all")])
def test_a_table_of_another_programs_windows_needs_the_window_in_its_keys(kind, key, rows, caplog):
    first = App("first")
    results = counts(first, kind)
    (results if key is None else results.with_key(key)).to("counts")
    writer = driver_of(first)
    for minute in 0, 3, 6:
        send_at(writer, minute * MINUTE)
    writer.advance(timedelta(minutes=5))
    for minute in 3, 0:
        writer.send("views", View("/", NOW + minute * MINUTE + 1))
    second = App("second")
    second.table("counts", value=Count).group_all().aggregate("total", n=sum("n")).to("total")
    reader = driver_of(second)
    for record in writer.read("counts"):
        reader.send("counts", record.value, key=record.key, at=record.timestamp, headers=dict(record.headers))
    total = {"one": 2, "all": 10 if kind == "hopping" else 5}[rows]
    assert reader.read("total")[-1].json()["n"] == total
    assert caplog.text.count("has revisions") == caplog.text.count("replaces another result") == (rows == "one")


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("revised_ranks", test=2, prove=300))
def test_a_sink_that_appends_finds_the_final_rows_of_a_revised_top_n(seed):
    random = Random(seed)
    app = App("test")
    app.sql("""CREATE TABLE views (page TEXT, "at" BIGINT) WITH (timestamp = 'at');
        CREATE MATERIALIZED VIEW out AS
        FROM (SELECT page, window_start, count(*) AS views FROM tumble(views, "at", INTERVAL 1 MINUTE) GROUP BY ALL)
        QUALIFY row_number() OVER (PARTITION BY window_start ORDER BY views DESC, page) <= 2""")
    driver = TestDriver(app, now_ms=NOW)
    driver.send("views", View("later", NOW))
    pages = random.choices("abcd", k=20)
    for page in pages:
        driver.send("views", View(page, NOW - HOUR))
    rows = []
    for record in driver.read("out"):
        marks = {"_revision": revision_of(record.headers), "_retracted": is_retraction(record.headers)}
        rows.append(record.json() | marks | {"window_start": 0})
    best = sorted(Counter(pages).items(), key=lambda item: (-item[1], item[0]))[:2]
    assert final_results(rows) == sorted((page, 0, views) for page, views in best)
