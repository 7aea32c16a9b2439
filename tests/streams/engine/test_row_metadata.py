"""Steps that read the timestamp or headers of a table's rows give the same results as for fields."""

from datetime import timedelta

import msgspec
import polars as pl
import pytest

from moldau.streams import App, TestDriver, col, count, header, record_timestamp, sum
from moldau.streams.columnar.batch import HEADERS, TIME
from moldau.streams.columnar.headers import pack_headers
from moldau.streams.state.formats.metadata_format import metadata_columns, plain_value, with_metadata


class User(msgspec.Struct):
    age: int


async def unchanged(user: User) -> User:
    return user


def key_by_team(record):
    record.key = record.header("team")
    return record


# Key, age and team. In the end, 1 is in b since 400, and 2 in a since 500.
CHANGES = [(1, 1, "a"), (2, 1, "c"), (3, 1, "a"), (1, 2, "b"), (2, 1, "a"), (3, None, None)]
TEAM = header("team")
SINCE = record_timestamp()
STEPS = {
    "filter": (lambda rows: rows.filter(TEAM == "a"), {"2": 1}),
    "branch": (lambda rows: rows.branch(SINCE > 450)[1], {"1": 2}),
    "with_key": (lambda rows: rows.with_key(TEAM), {"a": 1, "b": 2}),
    "map_record": (lambda rows: rows.map_record(key_by_team), {"a": 1, "b": 2}),
    "column": (lambda rows: rows.with_columns(team=TEAM).filter(lambda row: row.team == "a"), {"2": 1}),
    "group": (lambda rows: rows.group_by(team=TEAM).aggregate("t", age=sum(SINCE)), {"a": 500, "b": 400}),
}
TABLES = {
    "topic": lambda app: app.table("users", value=User),
    "captured": lambda app: app.table("users", value=User, changes="debezium"),
    "async": lambda app: app.table("users", value=User).map(unchanged),
    "stored": lambda app: app.table("users", value=User).map_record(lambda record: record).as_table("again"),
}


def changed(app, *, is_captured=False):
    driver = TestDriver(app, partitions=1)
    for index, (key, age, team) in enumerate(CHANGES, 1):
        value = age and {"age": age}
        if is_captured:
            value = {"after": value, "op": "u" if age else "d", "source": {}, "ts_ms": index * 100}
        headers = [("team", team.encode())] if team else [("by", b"admin")]
        driver.send("users", value, key=str(key), at=index * 100, headers=headers)
        if index == 3:
            driver.restart()
    return driver


def ages(driver, topic):
    latest = {record.key.decode(): record for record in driver.read(topic)}
    return {key: record.json()["age"] for key, record in latest.items() if record.value}


@pytest.mark.slow
@pytest.mark.parametrize("table", TABLES)
def test_rows_are_retracted_by_their_own_metadata(table):
    app = App("test")
    rows = TABLES[table](app)
    for name, (step, _) in STEPS.items():
        step(rows).to(name)
    rows.to(TEAM)
    driver = changed(app, is_captured=table == "captured")
    assert {name: ages(driver, name) for name in STEPS} == {name: rows for name, (_, rows) in STEPS.items()}
    assert [ages(driver, team) for team in "abc"] == [{"2": 1}, {"1": 2}, {}]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("table", "step"),
    [("topic", "group"), ("captured", "filter"), pytest.param("stored", "map_record", marks=pytest.mark.prove)],
)
def test_a_lookup_sees_the_metadata(table, step):
    app = App("test")
    build, expected = STEPS[step]
    app.stream("visits", value=User).select(other="age").join(build(TABLES[table](app))).to("out")
    driver = changed(app, is_captured=table == "captured")
    for key in "123abc":
        driver.put("visits", User(0), key=key, at=1000)
    driver.advance(timedelta(minutes=1))
    assert ages(driver, "out") == expected


def test_a_header_can_be_a_foreign_key():
    app = App("test")
    teams = app.table("teams", value=User)
    app.table("users", value=User).join(teams, on=TEAM, prefix="team_").select(age="team_age").to("out")
    driver = changed(app)
    driver.send("teams", User(7), key="a")
    assert ages(driver, "out") == {"2": 7}


def test_steps_that_ignore_the_metadata_write_only_changed_values():
    app = App("test")
    users = app.table("users", value=User)
    users.to("plain")
    users.map_record(lambda record: record).to("mapped")
    driver = changed(app)
    plain, mapped = ([(r.key, r.timestamp, r.headers) for r in driver.read(topic)] for topic in ("plain", "mapped"))
    assert plain == mapped
    assert [time for _, time, _ in plain] == [100, 200, 300, 400, 600]


@pytest.mark.parametrize("is_stored", [False, True])
def test_the_clock_time_of_an_aggregation_decides_only_if_it_is_stored(is_stored):
    app = App("test")
    counts = app.stream("users", value=User).group_all().aggregate("counts", age=count())
    counts.with_columns(at=SINCE).filter(col("age") > 0).to("stamped")
    app.plan()
    (counts.as_table("timed") if is_stored else counts).with_columns(at=SINCE).with_key("at").to("out")
    if not is_stored:
        with pytest.raises(ValueError, match="as_table"):
            app.plan()
        return
    driver = TestDriver(app, partitions=1)
    for _ in range(2):
        driver.send("users", User(1))
        driver.advance(timedelta(seconds=1))
    assert list(ages(driver, "out").values()) == [2]


def test_the_stored_format_stays_the_same():
    sample = b"\xc1\xffmoldau.row.1\xff\xc1\0\0\0\0\0\0\0\7\0\0\0\5\2\2a\2b{}"
    headers = pack_headers([("a", "b")])
    frame = pl.DataFrame({TIME: [7], HEADERS: [headers], "value": [b"{}"]})
    assert with_metadata(frame, "value", {"*"})["value"][0] == sample
    assert (plain_value(sample), plain_value(b"{}")) == (b"{}", b"{}")
    assert pl.DataFrame(metadata_columns([sample, b"{}"])).rows() == [(7, headers), (None, None)]


def test_a_rebuild_finds_the_metadata_of_earlier_rows():
    earlier = App("test")
    edited = App("test")
    earlier.table("users", value=User).to("out")
    edited.table("users", value=User).filter(TEAM == "a").to("out")
    driver = changed(earlier)
    driver.restart(edited, rebuild=True)
    assert ages(driver, "out") == {"2": 1}
