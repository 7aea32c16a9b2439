"""Tables of topics and their joins equal a model, whatever order the partitions deliver in."""

import random
from collections import Counter
from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, TestDriver, col, count, first, sum, tumbling
from tests.support.scale import seed_range
from tests.support.separate_tasks import SeparateTasksDriver


class User(msgspec.Struct):
    city: str | None
    age: int


class City(msgspec.Struct):
    size: int


class ShuffledDriver(SeparateTasksDriver):
    """Leaves the records of a partition that it feeds partly or wholly for a later commit."""

    random = random.Random()

    def _start(self):
        self.is_separate = self.random.random() < 0.5
        super()._start()

    def _feed(self, topic, pending):
        taken = {at: records[: self.random.choice([0, 1, None, None])] for at, records in pending.items()}
        if any(taken.values()):
            super()._feed(topic, {at: records for at, records in taken.items() if records})


def contents(driver, topic):
    last = {each.key.decode(): each.json() for each in driver.read(topic)}
    return {key: row for key, row in last.items() if row is not None}


def run(app, seed, topics):
    """Send random updates and tombstones, and return the driver and the final rows of each topic."""
    random_ = random.Random(seed)
    driver = ShuffledDriver(app, partitions=2)
    driver.random = random_
    rows = {topic: {} for topic in topics}
    for _ in range(50):
        topic = random_.choice(list(topics))
        key = random_.choice("abcde")
        value = None if random_.random() < 0.25 else topics[topic](random_)
        driver.put(topic, value, key=key)
        rows[topic][key] = msgspec.to_builtins(value)
        if random_.random() < 0.12:
            driver.run()
            if random_.random() < 0.4:
                driver.restart()
    driver.run()
    return driver, [{key: row for key, row in each.items() if row} for each in rows.values()]


def some_user(random_):
    return User(random_.choice([None, *"abcz"]), random_.randrange(4))


def some_city(random_):
    return City(random_.randrange(3))


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("table_seeds", test=1, prove=40))
def test_table_joins_match_a_model_on_random_updates(seed):
    app = App("app")
    users = app.table("users", value=User)
    cities = app.table("cities", value=City)
    for how in ("inner", "left", "outer"):
        users.join(cities, how=how).to(how)
    driver, (left, right) = run(app, seed, {"users": some_user, "cities": some_city})
    for how, keys in (("inner", left.keys() & right.keys()), ("left", left), ("outer", left | right)):
        empty = dict.fromkeys(["city", "age", "size"])
        assert contents(driver, how) == {key: empty | left.get(key, {}) | right.get(key, {}) for key in keys}


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("table_seeds", test=1, prove=60))
def test_joins_by_foreign_key_are_grouped_and_joined_again(seed):
    app = App("app")
    users = app.table("users", value=User)
    cities = app.table("cities", value=City)
    adults = users.filter(col("age") > 0)
    adults.to("adults")
    people = adults.group_by("city").aggregate("people", people=count())
    placed = users.join(cities, on="city")
    placed.group_by("size").aggregate("ages", age=sum("age")).to("ages")
    placed.join(people.select("people"), on="city", how="left").to("placed")
    driver, (left, right) = run(app, seed, {"users": some_user, "cities": some_city})
    grown = {key: row for key, row in left.items() if row["age"]}
    assert contents(driver, "adults") == grown
    counts = Counter(row["city"] for row in grown.values())
    joined = {key: row | right[row["city"]] for key, row in left.items() if row["city"] in right}
    assert contents(driver, "placed") == {key: row | {"people": counts.get(row["city"])} for key, row in joined.items()}
    ages = {}
    for row in joined.values():
        ages[row["size"]] = ages.get(row["size"], 0) + row["age"]
    assert contents(driver, "ages") == {str(size): {"size": size, "age": age} for size, age in ages.items()}


def test_a_row_that_changes_its_foreign_key_is_not_deleted_in_between():
    app = App("app")
    cities = app.table("cities", value=City)
    app.table("users", value=User).join(cities, on="city").to("out")
    driver = TestDriver(app, partitions=3)
    for size, city in enumerate("abc"):
        driver.put("cities", City(size), key=city)
    for city in "abca":
        driver.send("users", User(city, 1), key="ann")
    driver.send("users", None, key="ann")
    assert [each.value and each.json()["size"] for each in driver.read("out")] == [0, 1, 2, 0, None]


def test_a_table_of_strings_joins_itself_and_skips_what_it_cannot_read():
    app = App("app")
    bosses = app.table("bosses", value=str, errors="skip")
    bosses.join(bosses, on="value", prefix="top_").to("out")
    driver = TestDriver(app)
    for key, boss in (("ann", "bob"), ("bob", "eve"), ("bob", b"\xff"), (None, "x"), ("eve", None), ("bob", "eve")):
        driver.send("bosses", boss, key=key)
    assert [(each.key, each.json()) for each in driver.read("out")] == [(b"ann", {"value": "bob", "top_value": "eve"})]
    assert driver.dropped == {"broken": 1, "null-key": 1}


def test_a_row_that_moves_to_another_branch_is_deleted_from_its_old_one():
    app = App("app")
    young, old = app.table("users", value=User).select("age").branch(col("age") < 18)
    young.to("young")
    old.to("old")
    driver = TestDriver(app)
    for age in (16, 17, 18):
        driver.send("users", User("a", age), key="ann")
    assert [each.json() for each in driver.read("young")] == [{"age": 16}, {"age": 17}, None]
    assert [each.json() for each in driver.read("old")] == [{"age": 18}]


def test_lookups_of_a_stream_store_no_table():
    app = App("app")
    app.stream("users", value=User).join(app.table("cities", value=City), on="city").to("out")
    assert app.plan().internal_topics == ["app-cities-join-repartition", "app-cities-join-table"]


@pytest.mark.parametrize(
    ("build", "message"),
    [
        (lambda users, cities: users.join(cities, on="city", how="outer"), "'inner' or 'left', not 'outer'"),
        (lambda users, cities: users.join(users), "both sides have a field"),
        (lambda users, cities: users.join(cities, within=timedelta(1)), "a table is joined by its key"),
        (lambda users, cities: users.group_by("age").reduce("r", max), "cannot reduce updated results"),
        (lambda users, cities: users.group_by("age").aggregate("t", city=first("city")), "needs event time"),
        (
            lambda users, cities: users.group_by("age").window(tumbling(timedelta(1))).aggregate("t", n=count()),
            "have no event time",
        ),
    ],
)
def test_unsupported_table_operations_are_rejected(build, message):
    app = App("app")
    with pytest.raises(ValueError, match=message):
        build(app.table("users", value=User), app.table("cities", value=City))


def test_a_table_reports_the_watermark_of_its_source():
    app = App("app")
    cities = app.table("cities", value=City)
    cities.to("out")
    driver = TestDriver(app)
    driver.send("cities", City(1), key="Brno", at=5000)
    assert driver._engine.watermarks()[app.plan().operators["cities-table"].step.number] == 5000
