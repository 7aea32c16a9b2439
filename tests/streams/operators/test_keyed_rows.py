"""A re-keyed table can be written, queried, joined and looked up."""

import random
from collections import Counter
from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, TestDriver, col, count, tumbling
from tests.support.scale import only_in_prove


class User(msgspec.Struct):
    name: str
    desk: int | None
    site: str = "north"


class Desk(msgspec.Struct):
    floor: int


def compacted(records):
    return {key: row for key, row in {record.key: record.json() for record in records}.items() if row is not None}


def by_desk(record):
    record.key = record.value.desk
    return record


async def unchanged(user: User) -> User:
    return user


@pytest.mark.slow
@pytest.mark.parametrize(
    "rekey",
    [
        lambda users: users.with_key("desk"),
        lambda users: users.map_record(by_desk),
        *only_in_prove(lambda users: users.with_key("site").map(unchanged).with_key("desk")),
    ],
)
def test_keys_that_move_between_rows_end_right(rekey):
    app, users, choose, records = App("test"), {}, random.Random(1), []
    table = rekey(app.table("users", value=User))
    table.to("out")
    table.as_table("desks")
    table.group_by_key().aggregate("sharing", n=count())
    driver = TestDriver(app, partitions=3)
    for turn in range(6):
        for name in choose.sample("abcdef", 4):
            user = User(name, choose.randrange(4), choose.choice("xyz"))
            users[name] = user if choose.random() < 0.7 else None
            driver.put("users", users[name], key=name)
        driver.run()
        if turn == 3:
            driver.restart()
        rows = [user for _, user in sorted(users.items()) if user]
        visible = {user.desk: user.name for user in rows}
        records += driver.read("out")
        assert {int(row["_key"]): row["name"] for row in app.view("desks").rows()} == visible
        assert {int(row["key"]): row["n"] for row in app.view("sharing").rows()} == Counter(user.desk for user in rows)
        assert set(map(int, compacted(records))) == set(visible)
        assert all(User(**row) in rows for row in compacted(records).values())


def test_a_shared_key_is_reported(caplog):
    app = App("test")
    app.table("users", value=User).with_key("desk").as_table("desks")
    driver = TestDriver(app)
    for user in User("ann", 1), User("bob", 1), User("bob", None), User("bob", 2):
        driver.send("users", user, key=user.name)
    assert driver.dropped == {"duplicate-key": 1, "null-key": 1}
    assert "several rows of table desks have the key b'1'" in caplog.text


@pytest.mark.parametrize("form", ["json", "avro"])
def test_each_routed_topic_has_its_own_keys(form):
    app = App("test")
    app.table("users", value=User).with_key("desk").to(col("site"), topics=["north", "south"], format=form)
    driver = TestDriver(app)
    for user in User("ann", 1), User("bob", 1, "south"), User("ann", 2, "south"):
        driver.send("users", user, key=user.name)
    assert compacted(driver.read("north")) == {}
    assert {key: row["name"] for key, row in compacted(driver.read("south")).items()} == {b"1": "bob", b"2": "ann"}


def test_a_topic_gets_the_records_that_map_record_returns():
    def change(record):
        record.value = {"undeclared": 1} if record.value.desk else None
        record.timestamp = 5
        record.set_header("by", "test")
        return record

    app = App("test")
    app.table("users", value=User).map_record(change).to("out")
    driver = TestDriver(app)
    for desk in None, 1, None:
        driver.send("users", User("ann", desk), key="ann")
    results = [(record.json(), record.timestamp, list(record.headers)) for record in driver.read("out")]
    assert results == [(value, 5, [("by", b"test")]) for value in (None, {"undeclared": 1}, None)]


def test_tombstones_have_the_key_format_too():
    app = App("test")
    app.table("users", value=User).with_key("desk").to("out", key_format="int")
    driver = TestDriver(app)
    for desk in 1, 2:
        driver.send("users", User("ann", desk), key="ann")
    assert list(compacted(driver.read("out"))) == [b"\0\0\0\2"]


@pytest.mark.parametrize("read", [App.table, App.global_table])
def test_a_join_follows_both_tables(read):
    app = App("test")
    desks = read(app, "desks", value=Desk)
    app.table("users", value=User).with_key("desk").join(desks).select("floor").to("out")
    app.stream("visits", value=User).join(desks, on="desk").to("visited")
    driver = TestDriver(app)
    driver.send("desks", Desk(10), key="1")
    for desk in 1, 2:
        driver.send("users", User("ann", desk), key="ann")
    driver.send("desks", Desk(20), key="2")
    driver.send("visits", User("bob", 2))
    assert compacted(driver.read("out")) == {b"2": {"floor": 20}}
    assert driver.read("visited")[0].json()["floor"] == 20


def test_a_stream_looks_up_the_new_key():
    app = App("test")
    users = app.table("users", value=User).with_key("desk")
    app.stream("visits", value=Desk).join(users).to("out")
    driver = TestDriver(app)
    driver.put("users", User("ann", 7), key="ann", at=driver.now_ms - 1000)
    driver.put("visits", Desk(1), key="7")
    driver.advance(timedelta(minutes=1))
    assert [record.json()["name"] for record in driver.read("out")] == ["ann"]


@pytest.mark.parametrize("key", ["ann", "user-ann"])
@pytest.mark.old_defaults
def test_window_results_are_looked_up_after_stateless_steps(key, caplog):
    app = App("test")
    windows = app.stream("users", value=User).group_by("name").window(tumbling(timedelta(seconds=1)))
    results = windows.aggregate("logins", n=count()).filter(col("n") > 0)
    results = results if key == "ann" else results.with_key("user-" + col("name"))
    app.stream("visits", value=Desk).join(results.select("n")).to("out")
    assert "filter after the join" in caplog.text
    driver = TestDriver(app)
    for time in 100, 1100, 1200:
        driver.put("users", User("ann", 1), at=time)
    for time in 1500, 2500:
        driver.put("visits", Desk(1), key=key, at=time)
    driver.advance(timedelta(minutes=1))
    assert [record.json()["n"] for record in driver.read("out")] == [1, 2]


def test_records_without_a_key_of_their_own_are_no_table():
    app = App("test")
    with pytest.raises(ValueError, match="needs the rows of a table"):
        app.stream("visits", value=User).as_table("visits")
    with pytest.raises(ValueError, match="have the same key"):
        app.table("users", value=User).flat_map(lambda user: [user], value=User).join(app.table("desks", value=Desk))


def test_merged_rows_that_share_a_new_key_leave_it_one_by_one() -> None:
    app = App("test")
    app.table("a", value=int).merge(app.table("b", value=int)).with_key(lambda _: "all").to("out")
    driver = TestDriver(app)
    for key, value in ("x", 4), ("y", 14), ("x", None):
        driver.send("a", value, key=key)
    assert driver.read("out")[-1].json() == 14


def test_a_topic_gets_the_last_value_of_each_row_in_a_commit() -> None:
    app = App("test")
    app.table("users", value=User, changes="debezium").with_key("desk").to("out")
    driver = TestDriver(app)
    for user in User("ann", 1), User("bob", 2), User("ann", 2):
        event = {"op": "u", "before": None, "after": user, "source": {"table": "users"}}
        driver.put("users", event, key=f'{{"name":"{user.name}"}}')
    driver.run()
    written = [record.decode(User) for record in driver.read("out") if record.value]
    assert sorted((user.name, user.desk) for user in written) == [("ann", 2), ("bob", 2)]


def test_a_new_key_keeps_the_result_of_each_record() -> None:
    app = App("test")
    counts = app.stream("users", value=User).group_by("name").aggregate("logins", n=count(), emit="record")
    counts.with_key("user-" + col("name")).to("out")
    driver = TestDriver(app)
    for _ in range(3):
        driver.put("users", User("ann", 1))
    driver.run()
    assert [record.json()["n"] for record in driver.read("out")] == [1, 2, 3]
