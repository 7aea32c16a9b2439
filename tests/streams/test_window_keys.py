"""With the newest defaults, each window in an output topic has its own key, in the partition of its group."""

import enum
import json
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from uuid import UUID

import msgspec
import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.protocol.partitioner import partition_of
from moldau.serialization.retractions import is_retraction
from moldau.streams import (
    App,
    TestDriver,
    calendar,
    col,
    count,
    count_distinct,
    hopping,
    session,
    sliding,
    tumbling,
    when,
)
from moldau.streams.dsl.windows import Session

NOW = 1_800_000_000_000
MINUTE = timedelta(minutes=1)
HOUR_MS = 3_600_000
PARTITIONS = 4
END = "window_end"  # It is not a field of the group, but no correction changes it.
OLD_KEYS = {"moldau.window.keys": "false"}


class View(msgspec.Struct):
    page: str
    at: int


class Page(msgspec.Struct):
    title: str


class Color(enum.Enum):
    RED = "red"


class Level(enum.IntEnum):
    LOW = 1


def views(app):
    return app.stream("views", value=View, timestamp="at")


def counts(app, window=None, column=None, **options):
    grouped = views(app).group_by("page").window(window or tumbling(MINUTE), **options)
    return grouped.aggregate("counts", n=column or count())


def started(app):
    return TestDriver(app, partitions=PARTITIONS, now_ms=NOW + 100 * HOUR_MS)


def send(driver, seconds, pages="abc"):
    for second in seconds:
        for page in pages:
            driver.send("views", View(page, NOW + second * 1000), partition=0)


def keys_of(records):
    return [record.key for record in records]


def keys_of_minutes(page, *minutes):
    return [b'["%b",%d]' % (page, NOW + minute * 60_000) for minute in minutes]


@pytest.mark.parametrize("emit", ["close", "update"])
@pytest.mark.parametrize(
    ("window", "column"),
    [
        (tumbling(MINUTE), count()),
        (tumbling(MINUTE), count_distinct("at")),
        (hopping(2 * MINUTE, every=MINUTE), count()),
        (calendar("day", "Europe/Berlin"), count()),
        (session(MINUTE), count()),
        (session(MINUTE, timestamp="last_record"), count()),
        (sliding(MINUTE), count()),
    ],
    ids=repr,
)
def test_a_key_has_the_group_and_the_window_and_the_group_chooses_the_partition(window, column, emit):
    app = App("test")
    counts(app, window, column, emit=emit).to("out")
    driver = started(app)
    send(driver, [0, 100, 30 * 3600, 50, 60 * 3600])
    records = driver.read("out")
    assert any("moldau.revision" in dict(record.headers) for record in records)
    for record in records:
        row = record.json()
        bound = "window_end" if isinstance(window, Session) else "window_start"
        assert json.loads(record.key) == [row["page"], row[bound]]
        assert record.partition == partition_of(row["page"].encode(), PARTITIONS)


@pytest.mark.parametrize("has_nulls", [False, True])
@pytest.mark.parametrize("fields", [["part"], ["part", "at"]])
@pytest.mark.parametrize(
    "values",
    [
        ["a", 'é"\n', "\\N", "7", "[1]", ""],
        [7, -1],
        [1.5, -0.0],
        [True],
        [b"\xff", b"\\N"],
        [Decimal("1.50")],
        [date(2025, 3, 30)],
        [datetime(2025, 3, 30, tzinfo=UTC)],
        [UUID(int=5)],
        [Color.RED],
        [Level.LOW],
        [Page("x")],
    ],
    ids=lambda values: type(values[0]).__name__,
)
def test_a_key_equals_that_of_with_key(values, fields, has_nulls):
    row = msgspec.defstruct("Row", [("part", type(values[0]) | None), ("at", int)])
    app = App("test")
    groups = app.stream("views", value=row, timestamp="at").group_by(*fields)
    results = (groups.with_nulls() if has_nulls else groups).window(tumbling(MINUTE)).aggregate("counts", n=count())
    results.to("out")
    results.with_key([*fields, "window_start"]).to("chosen")
    driver = started(app)
    for value in [*values, None]:
        driver.send("views", row(value, NOW))
    driver.send("views", row(values[0], NOW + HOUR_MS))
    keys = sorted(keys_of(driver.read("out")))
    assert keys == sorted(keys_of(driver.read("chosen")))
    assert len(keys) == len(values) + has_nulls


async def doubled(row) -> dict:
    return {"twice": 2 * row.n}


def joined_with_computed_table(app, results):
    titles = app.stream("pages", value=Page).group_by("title").aggregate("titles", uses=count())
    return results.join(titles, on="page", how="left")


def looked_up(app, results, on):
    return results.join(app.table("pages", value=Page), on=on, how="left")


def as_dicts(results):
    return results.map(msgspec.structs.asdict, value=dict)


STEPS = {
    "select": lambda _, results: results.select(total="n"),
    "map": lambda _, results: results.filter(col("n") > 0).map(lambda row: {"twice": 2 * row.n}, value=dict),
    "async map": lambda _, results: results.map(doubled, name="double"),
    "lookup": lambda app, results: results.join(app.table("pages", value=Page), on="page", how="left"),
    "lookup by another field": lambda app, results: looked_up(app, results, END),
    "lookup and select": lambda app, results: looked_up(app, results, "page").select("title"),
    "lookup by key of a dict": lambda app, results: looked_up(app, as_dicts(results), None),
    "lookup of a renamed group": lambda app, results: looked_up(app, results.select(path="page"), "path").select(
        "title"
    ),
    "lookup and rename": lambda app, results: looked_up(app, results, END).select(path="page", page="title"),
    "lookup in dicts": lambda app, results: results.join(app.table("pages"), on=END, how="left").with_columns(one=1),
    "lookup by key": lambda app, results: results.join(app.table("pages", value=Page), how="left"),
    "global lookup": lambda app, results: results.join(app.global_table("pages", value=Page), on="n", how="left"),
    "lookup in a computed table": joined_with_computed_table,
}


@pytest.mark.parametrize("steps", STEPS.values(), ids=STEPS.keys())
def test_later_steps_keep_the_window_in_the_key(steps):
    app = App("test")
    steps(app, counts(app)).to("out")
    driver = started(app)
    send(driver, [0, 60, 600, 30], pages="a")
    driver.advance(timedelta(seconds=20))
    assert keys_of(driver.read("out")) == keys_of_minutes(b"a", 0, 1, 0)
    driver.close()


def test_the_null_group_keeps_its_key_after_a_left_join():
    app = App("test")
    groups = views(app).group_by(page=when(col("page") == "a").then(col("page"))).with_nulls()
    looked_up(app, groups.window(tumbling(MINUTE)).aggregate("counts", n=count()), "page").to("out")
    driver = started(app)
    send(driver, [0, 600], pages="ab")
    driver.advance(timedelta(seconds=20))
    assert set(keys_of(driver.read("out"))) == {*keys_of_minutes(b"a", 0), b"[null,%d]" % NOW}


def test_a_lookup_by_a_part_of_the_group_keeps_the_whole_group_in_the_key():
    app = App("test")
    groups = views(app).group_by("page", odd=col("at") % 2).window(tumbling(MINUTE))
    looked_up(app, groups.aggregate("counts", n=count()), "page").filter(col("n") < 2).to("out")
    driver = started(app)
    for offset_ms in 0, 1, HOUR_MS, 3:
        driver.send("views", View("a", NOW + offset_ms))
    written = [(json.loads(record.key), is_retraction(record.headers)) for record in driver.read("out")]
    assert sorted(written) == [(["a", 0, NOW], False), (["a", 1, NOW], False), (["a", 1, NOW], True)]


def without_group(settings, chooses_key=False):
    app = App("test", settings=settings)
    joined = looked_up(app, counts(app), END)
    (joined.with_key(["page", "window_start"]) if chooses_key else joined).select("title", "n").to("out")
    return app


def test_a_lookup_that_loses_the_group_is_rejected_with_a_remedy():
    with pytest.raises(ConfigError, match=r"call with_key\(\['page', 'window_start'\]\)"):
        started(without_group({}))
    driver = started(without_group({}, chooses_key=True))
    send(driver, [0, 60, 600], pages="a")
    assert keys_of(driver.read("out")) == keys_of_minutes(b"a", 0, 1)


async def retitled(row) -> dict:
    return {"page": row.title}


REPLACING_STEPS = {
    "select": lambda app, results: looked_up(app, results, END).select(page="title"),
    "with_columns": lambda app, results: looked_up(app, results, END).with_columns(page=col("title")),
    "with_columns of dicts": lambda app, results: results.join(app.table("pages"), on=END).with_columns(page=col("x")),
    "constant in dicts": lambda app, results: results.join(app.table("pages"), on=END).with_columns(page=0),
    "map": lambda app, results: looked_up(app, results, END).map(lambda row: View(row.title, 0), value=View),
    "async map": lambda app, results: looked_up(app, results, END).map(retitled),
    "select first": lambda app, results: looked_up(app, results.select(page=col("page") + "!"), "page"),
}


@pytest.mark.parametrize("steps", REPLACING_STEPS.values(), ids=REPLACING_STEPS.keys())
def test_a_field_that_has_only_the_name_of_the_group_is_not_taken_for_it(steps):
    app = App("test")
    steps(app, counts(app)).to("out")
    with pytest.raises(ConfigError, match="different results could share a key"):
        started(app)


def test_a_list_of_key_fields_can_have_the_types_of_a_dicts_fields():
    app = App("test")
    joined = looked_up(app, as_dicts(counts(app)), "page")
    joined.with_key(["page", col("window_start", int)]).to("out")
    driver = started(app)
    send(driver, [0, 60, 600], pages="a")
    assert keys_of(driver.read("out")) == keys_of_minutes(b"a", 0, 1)
    with pytest.raises(TypeError, match="with_columns first"):
        joined.with_key(["page", col("n") + 1])


def test_sessions_can_be_looked_up_by_their_group():
    app = App("test")
    looked_up(app, counts(app, session(MINUTE)), "page").to("out")
    driver = started(app)
    send(driver, [0, 600], pages="a")
    (record,) = driver.read("out")
    assert json.loads(record.key) == ["a", record.json()["window_end"]]


def test_a_lookup_that_loses_the_group_continues_if_its_output_was_written_without_windows():
    driver = started(without_group(OLD_KEYS))
    send(driver, [0, 60], pages="a")
    driver.restart(without_group({}))
    send(driver, [600], pages="a")
    assert keys_of(driver.read("out")) == [b"%d" % (NOW + 60_000), b"%d" % (NOW + 120_000)]


def test_a_reduced_value_has_its_window_in_the_key():
    app = App("test")
    views(app).group_by("page").window(tumbling(MINUTE)).reduce("last", lambda _, view: view).to("out")
    driver = started(app)
    send(driver, [0, 60, 600], pages="a")
    assert keys_of(driver.read("out")) == keys_of_minutes(b"a", 0, 1)


@pytest.mark.parametrize("topics", [[], ["out-a", "out-b"]])
def test_a_route_has_the_window_in_its_keys(topics):
    app = App("test")
    counts(app).to("out-" + col("page"), topics=topics)
    driver = started(app)
    send(driver, [0, 60, 600], pages="ab")
    for page in "ab":
        records = driver.read(f"out-{page}")
        assert keys_of(records) == keys_of_minutes(page.encode(), 0, 1)
        assert {record.partition for record in records} == {partition_of(page.encode(), PARTITIONS)}


def test_chosen_keys_and_later_groups_have_no_window():
    app = App("test")
    results = counts(app)
    results.with_key("page").select("n").to("chosen")
    results.to("declared", key_format="json")
    results.group_by_key().aggregate("windows", n=count()).to("regrouped")
    driver = started(app)
    send(driver, [0, 60, 600], pages="a")
    assert keys_of(driver.read("chosen")) == [b"a", b"a"]
    assert keys_of(driver.read("declared")) == [b'"a"', b'"a"']
    assert [(record.key, record.json()["n"]) for record in driver.read("regrouped")] == [(b"a", 2)]


def test_a_retraction_has_the_key_of_its_result():
    app = App("test")
    counts(app).filter(col("n") < 2).map(lambda row: row.n, value=int).to("out")
    driver = started(app)
    send(driver, [0, 600, 30], pages="a")
    records = driver.read("out")
    assert keys_of(records) == keys_of_minutes(b"a", 0, 0)
    assert [is_retraction(record.headers) for record in records] == [False, True]


def program(settings, topics=("out",), least=0):
    app = App("test", settings=settings)
    results = counts(app).filter(col("n") > least)
    for topic in topics:
        results.to(topic)
    return app


@pytest.mark.parametrize("rebuild", [False, True])
def test_a_written_output_keeps_its_keys_and_a_new_one_gets_the_window(rebuild, caplog):
    driver = started(program(OLD_KEYS))
    send(driver, [0, 600], pages="a")
    driver.restart(program({}, ["out", "new"]), rebuild=rebuild)
    driver.restart(program({}, ["out", "new"]))
    send(driver, [30], pages="a")
    assert keys_of(driver.read("out")) == [b"a", b"a"]
    assert set(keys_of(driver.read("new"))) == set(keys_of_minutes(b"a", 0))
    assert "output 'out' keeps its keys without the window" in caplog.text
    assert "output 'new' keeps" not in caplog.text


def test_a_start_without_the_setting_does_not_change_the_keys(caplog):
    driver = started(program({}))
    send(driver, [0, 600], pages="a")
    driver.restart(program(OLD_KEYS))
    send(driver, [30], pages="a")
    assert keys_of(driver.read("out")) == keys_of_minutes(b"a", 0, 0)
    assert "output 'out' keeps its keys with the window" in caplog.text


@pytest.mark.parametrize(("topics", "warnings"), [(["out", "out"], 1), (["out", "new"], 0)])
def test_several_outputs_of_windows_to_one_topic_are_reported(topics, warnings, caplog):
    started(program({}, topics)).restart(program({}, topics))
    assert caplog.text.count("several steps write windows to out") == warnings


def test_a_program_that_has_read_nothing_follows_the_setting(caplog):
    driver = started(program(OLD_KEYS))
    driver.restart(program({}))
    send(driver, [0, 600], pages="a")
    assert keys_of(driver.read("out")) == keys_of_minutes(b"a", 0)
    assert "keeps its keys" not in caplog.text


def test_a_rebuild_corrects_a_window_under_its_key_and_in_its_partition():
    driver = started(program({}, least=1))
    send(driver, [0, 1, 60, 600])
    driver.read("out")
    driver.restart(program({}), rebuild=True)
    written = sorted((record.key, record.partition) for record in driver.read("out"))
    pages = [b"a", b"b", b"c"]
    assert written == [(*keys_of_minutes(page, 1), partition_of(page, PARTITIONS)) for page in pages]
