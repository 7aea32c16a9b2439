"""A join equals a row-by-row model, whatever comes in which order and in which partition."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.streams import App, TaskFailed, TestDriver, count, tumbling
from tests.support.scale import examples


class View(msgspec.Struct):
    user: str | None
    page: str


class User(msgspec.Struct):
    country: str


class Age(msgspec.Struct):
    age: int


class Home(msgspec.Struct):
    capital: str


def program(how: str = "inner", *, stream_stays: bool = False, table_stays: bool = False) -> App:
    """Each side is moved to the partition of its key, or is there already."""
    app = App("test")
    users = app.table("users", value=User, partitioned_by_key=table_stays)
    views = app.stream("views", value=View, partitioned_by_key=stream_stays)
    views.join(users, on=None if stream_stays else "user", how=how).to("joined")
    return app


KEYS = ["ann", "bob", "cy"]
DEEDS = st.lists(
    st.one_of(
        st.tuples(st.just("view"), st.sampled_from([*KEYS, None]), st.integers(0, 2)),
        st.tuples(st.just("user"), st.sampled_from(KEYS), st.sampled_from(["de", "cz", None])),
        st.sampled_from(["restart", "save"]),
    ),
    max_size=25,
)


@settings(max_examples=examples(5), deadline=None)
@given(DEEDS, st.sampled_from(["inner", "left"]), st.booleans(), st.booleans())
def test_a_join_is_a_look_up_for_each_record(deeds: list[Any], how: str, stream_stays: bool, table_stays: bool) -> None:
    driver = TestDriver(program(how, stream_stays=stream_stays, table_stays=table_stays), partitions=3)
    users: dict[str, str] = {}
    expected = []
    for number, deed in enumerate(deeds):
        if deed in ("restart", "save"):
            driver.restart() if deed == "restart" else driver.save()
            continue
        kind, key, detail = deed
        if kind == "user":
            driver.send("users", None if detail is None else User(detail), key=key)
            users[key] = detail
        else:
            driver.send("views", View(key, str(number)), key=key, partition=-1 if stream_stays else detail)
            if users.get(key) or how == "left":
                expected.append({"user": key, "page": str(number), "country": users.get(key)})
    assert [record.json() for record in driver.read("joined")] == expected
    assert not (stream_stays and driver.read("test-users-join-repartition"))
    assert not (table_stays and driver.read("test-users-join-table"))


def test_records_wait_until_the_table_was_read() -> None:
    driver = TestDriver(program())
    driver.put("views", View("ann", "/"))
    driver.put("users", User("de"), key="ann")
    driver.run()
    assert [record.json()["country"] for record in driver.read("joined")] == ["de"]


@pytest.mark.slow
@pytest.mark.parametrize(("stays", "partitions"), [(False, 2), (True, 1)])
@pytest.mark.old_defaults
def test_windows_behind_a_join_close_by_the_time_of_the_sources(stays: bool, partitions: int) -> None:
    app = App("test")
    users = app.table("users", value=User, partitioned_by_key=stays)
    joined = app.stream("views", value=View, partitioned_by_key=stays).join(users, on=None if stays else "user")
    joined.group_by("country").window(tumbling(timedelta(seconds=1))).aggregate("by-country", n=count()).to("results")
    driver = TestDriver(app, partitions=partitions)
    for key, country in (("ann", "de"), ("bob", "cz"), ("cy", "de")):
        driver.send("users", User(country), key=key)
    for number in range(12):
        user = KEYS[number % 3]
        driver.send("views", View(user, "/"), key=user, at=number * 100, partition=number % partitions)
    driver.restart()
    driver.send("views", View("ann", "/"), key="ann", at=0, partition=0)  # late
    driver.advance(timedelta(seconds=5))
    results = {
        (row["country"], row["window_start"]): row["n"] for row in (each.json() for each in driver.read("results"))
    }
    assert results == {("de", 0): 7, ("cz", 0): 3, ("de", 1000): 1, ("cz", 1000): 1}
    assert driver.dropped == {"late": 1}


def test_the_next_join_by_the_same_key_moves_nothing() -> None:
    app = App("test")
    joined = app.stream("views", value=View).join(app.table("users", value=User), on="user")
    again = joined.map(lambda view: view, value=joined._step.value.type).join(app.table("ages", value=Age))
    again.join(app.table("homes", value=Home), on="country").to("joined")
    assert [bool(join.repartition) for join in app.plan().joins.values()] == [True, False, True]
    driver = TestDriver(app, partitions=3)
    driver.put("views", View("ann", "/"), partition=2)  # waits for all three tables
    driver.put("users", User("de"), key="ann")
    driver.put("ages", Age(7), key="ann")
    driver.put("homes", Home("Berlin"), key="de")
    driver.run()
    assert [record.json() for record in driver.read("joined")] == [
        {"user": "ann", "page": "/", "country": "de", "age": 7, "capital": "Berlin"}
    ]


def test_a_topic_can_be_joined_with_itself_as_a_table() -> None:
    app = App("test")
    people = app.stream("people", value=Age, partitioned_by_key=True)
    people.join(app.table("people", value=Age, partitioned_by_key=True), prefix="last_").to("joined")
    driver = TestDriver(app, partitions=2)
    driver.send("people", Age(1), key="ann")
    driver.restart()
    driver.send("people", Age(2), key="ann")
    assert [record.json()["age"] for record in driver.read("joined")] == [1, 2]


def test_clashing_field_names_need_a_prefix() -> None:
    app = App("test")
    views = app.stream("views", value=View)
    people = app.table("people", value=View)
    with pytest.raises(ValueError, match="both sides have a field page, user: set prefix="):
        views.join(people, on="user")
    views.join(people, on="user", prefix="their_").to("joined")
    with pytest.raises(ValueError, match="two tables named 'people-join'"):
        views.join(people, on="page", prefix="their_", name="people-join")
    with pytest.raises(ValueError, match="how must be 'inner' or 'left'"):
        views.join(people, on="user", how="outer")


def test_a_broken_value_of_the_table_is_named() -> None:
    driver = TestDriver(program())
    driver.send("users", "{", key="ann")
    with pytest.raises(TaskFailed, match="the value of b'ann' in table users"):
        driver.send("views", View("ann", "/"))
