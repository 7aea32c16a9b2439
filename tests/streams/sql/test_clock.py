"""Conditions on now() remove rows as they age, and free their state."""

import json
from datetime import UTC, datetime
from unittest.mock import patch

import pytest

from moldau.streams import App, TestDriver
from moldau.streams.editing.errors import HistoryMissing
from moldau.streams.engine import operator_services, operator_task
from moldau.streams.execution import work_budget
from moldau.streams.sql.syntax.errors import SqlError, UnboundedStateWarning
from tests.streams.editing.interruptions import expired
from tests.support.sql_views import current_rows

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("error:.*grows without bound")]

NOON = int(datetime(2024, 3, 31, 12, tzinfo=UTC).timestamp() * 1000)
MINUTE_MS = 60_000
SALES = "CREATE TABLE sales (id INT, sold TIMESTAMPTZ) WITH (timestamp = 'sold');"
KEYED = "CREATE TABLE sales (id INT PRIMARY KEY, sold TIMESTAMPTZ);"
RECENT = "sold > now() - INTERVAL 2 MINUTES"
IDS = f"SELECT id FROM sales WHERE {RECENT}"


def program(query, tables=SALES):
    app = App("shop")
    app.sql(f"{tables} CREATE MATERIALIZED VIEW v AS {query}")
    return app


class Shop(TestDriver):
    def __init__(self, query, tables=SALES, **options):
        super().__init__(program(query, tables), now_ms=NOON, **options)
        self.written = []

    def sell(self, number, minute):
        self.put(
            "sales", {"id": number, "sold": None if minute is None else NOON + minute * MINUTE_MS}, key=str(number)
        )

    def ids_at(self, minute):
        self.now_ms = NOON + round(minute * MINUTE_MS)
        self.run()
        self.written += self.read("v")
        return sorted(json.loads(row)["id"] for row in current_rows(self.written))

    def lagging(self, topic):
        """Return a context in which the engine is never told that `topic` was read to its end."""
        report = self._engine.read_until
        return patch.object(self._engine, "read_until", lambda place, time: place[0] == topic or report(place, time))

    def stored(self):
        """Return the live entries of all changelogs."""
        logs = {topic: records for topic, records in self._order.items() if topic.endswith("-changelog")}
        latest = {(topic, record.partition, record.key): record.value for topic in logs for record in logs[topic]}
        return {place: value for place, value in latest.items() if value is not None}


@pytest.mark.parametrize(
    ("condition", "first_ms", "last_ms"),
    [
        ("current_timestamp BETWEEN sold AND sold + INTERVAL 1 SECOND", 0, 1000),
        ("epoch(sold) < epoch(now()) AND epoch_ms(sold) > epoch_ms(now()) - 1000", 1, 999),
        pytest.param(
            "sold::DATE = current_date", -13 * 60 * MINUTE_MS, 10 * 60 * MINUTE_MS - 1, marks=pytest.mark.prove
        ),
    ],
)
def test_a_row_is_in_the_view_exactly_while_the_condition_holds(condition, first_ms, last_ms):
    shop = Shop(f"SELECT id FROM sales WHERE {condition}", f"SET TimeZone = 'Europe/Prague'; {SALES}")
    shop.sell(1, 0)
    times = first_ms - 1, first_ms, last_ms, last_ms + 1
    assert [shop.ids_at(time / MINUTE_MS) for time in times] == [[], [1], [1], []]


def test_updates_downtime_and_a_clock_that_goes_back_count_no_row_twice():
    shop = Shop(f"SELECT coalesce(sum(id), 0) AS id FROM sales WHERE {RECENT} AND sold <= now()", KEYED)
    for number, minute in (1, 0), (2, 0), (4, 3), (8, None), (16, 9):
        shop.sell(number, minute)
    assert shop.ids_at(0) == [3]
    shop.sell(2, 2)
    shop.put("sales", None, key="16")
    assert shop.ids_at(1) == [1]
    shop.now_ms += 2 * MINUTE_MS
    shop.restart()
    assert shop.ids_at(3) == [6]
    shop.put("sales", None, key="1")
    shop.put("sales", None, key="4")
    shop.sell(32, 0)
    assert shop.ids_at(0) == [34]
    assert shop.ids_at(9) == [0]


def test_equal_rows_expire_in_bounded_pieces(monkeypatch):
    shop = Shop(f"SELECT count(*) AS id FROM sales WHERE {RECENT}")
    for _ in range(5):
        shop.sell(1, 0)
    assert shop.ids_at(0) == [5]
    monkeypatch.setattr(operator_services, "_FIRST_PIECE", 2)
    monkeypatch.setattr(work_budget, "WORK_S", 1e-9)
    shop.restart()
    shop._engine.operators["v-expiring", 0].times.read_ms[0, 0] = NOON + 2 * MINUTE_MS
    shop._engine.commit(NOON + 2 * MINUTE_MS)
    shop.restart()
    assert [shop.ids_at(0), shop.ids_at(2)] == [[3], [0]]


@pytest.mark.parametrize("latest", ["max(sold)", "max(sold) + to_seconds(count(DISTINCT sold))"])
def test_a_backlog_after_downtime_raises_no_false_alarm(latest):
    with pytest.warns(UnboundedStateWarning):
        shop = Shop(f"SELECT id FROM sales GROUP BY id HAVING {latest} < now() - INTERVAL 2 MINUTES", partitions=3)
    shop.sell(1, 0)
    shop.sell(2, 0)
    assert shop.ids_at(0) == []
    shop.restart()
    shop.sell(1, 5)
    assert shop.ids_at(5) == [2]
    assert len(shop.written) == 1


def test_a_row_waits_for_the_backlog_of_its_partner_at_the_first_start():
    shop = Shop(
        f"""{IDS} AND sold < now() AND NOT EXISTS
            (FROM payments WHERE sale = id AND paid > now() - INTERVAL 1 HOUR)""",
        f"{SALES} CREATE TABLE payments (sale INT, paid TIMESTAMPTZ);",
    )
    shop.sell(1, -1)
    shop.sell(2, -1)
    with shop.lagging("payments"):
        assert shop.ids_at(0) == []
    shop.put("payments", {"sale": 1, "paid": NOON})
    assert shop.ids_at(0) == [2]
    assert len(shop.written) == 1


def test_an_update_after_a_restart_does_not_make_a_row_wait_again():
    shop = Shop("SELECT id FROM sales WHERE sold < now()", KEYED)
    shop.sell(1, -2)
    assert shop.ids_at(0) == [1]
    assert shop.stored()["shop-v-waiting-changelog", 0, b"kT"] == b"1711886400000"
    shop.restart()
    shop.sell(1, -1)
    with shop.lagging("sales"):
        assert shop.ids_at(1) == [1]


@pytest.mark.parametrize("kind", ["TIMESTAMPTZ", "TIMESTAMP"])
def test_a_rebuild_needs_no_records_that_are_too_old_for_the_view(kind):
    tables = SALES.replace("TIMESTAMPTZ", kind)
    shop = Shop(IDS, tables)
    for number, minute in enumerate([-3000, -2000, -5, 0]):
        shop.now_ms = NOON + minute * MINUTE_MS
        shop.sell(number, minute)
    assert shop.ids_at(0) == [3]
    with expired(NOON - 2000 * MINUTE_MS, ["sales"]):
        with pytest.raises(HistoryMissing, match="expired rows do not return"):
            shop.restart(program(IDS.replace("2 MINUTES", "2001 MINUTES"), tables), rebuild=True)
        shop.restart(program(IDS.replace("2 MINUTES", "9 MINUTES"), tables), rebuild=True)
    assert shop.ids_at(0) == [2, 3]


def test_all_stores_stop_growing_although_the_keys_are_always_new():
    views = f"""{SALES} CREATE MATERIALIZED VIEW recent AS {IDS};
        CREATE MATERIALIZED VIEW grouped AS SELECT id // 2, min(id), max(id), count(DISTINCT id) FROM recent GROUP BY 1;
        CREATE MATERIALIZED VIEW top AS FROM recent QUALIFY row_number() OVER (PARTITION BY id // 4 ORDER BY id) < 3;"""
    shop = Shop(f"SELECT DISTINCT a.id FROM sales a JOIN sales b ON a.id = b.id AND b.{RECENT} WHERE a.{RECENT}", views)
    sizes = []
    for minute in range(5):
        for number in range(4):
            shop.sell(1000 + 4 * minute + number, minute)
        assert len(shop.ids_at(minute)) == (8 if minute else 4)
        sizes.append((len(shop.stored()), sum(map(len, shop.stored().values()))))
    assert sizes[2] == sizes[3] == sizes[4]
    assert shop.ids_at(9) == []
    assert {key for _, _, key in shop.stored()} == {operator_task.CHECKPOINT_KEY}


@pytest.mark.parametrize(
    "join",
    [
        "JOIN sales b ON a.id = b.id AND b.sold BETWEEN a.sold AND a.sold + INTERVAL 1 MINUTE",
        "ASOF JOIN items b ON a.id = b.id AND a.sold >= b._timestamp",
        "JOIN items FOR SYSTEM_TIME AS OF proctime() b USING (id)",
        "JOIN items b FOR SYSTEM_TIME AS OF proctime() USING (id)",
    ],
)
def test_a_join_that_limits_its_own_state_runs_before_the_condition(join):
    app = program(
        f"SELECT a.id FROM sales a {join} WHERE a.{RECENT}", f"{SALES} CREATE TABLE items (id INT PRIMARY KEY);"
    )
    assert app.plan().operators["v-expiring"].inputs[0].root.label == "v-join"


@pytest.mark.parametrize("rest", ["WHERE sold < now()", f"WHERE id = 1 OR {RECENT}", "GROUP BY id"])
def test_a_view_that_keeps_rows_forever_recommends_a_condition(rest):
    with pytest.warns(UnboundedStateWarning, match=r"> now\(\) - INTERVAL"):
        program(f"SELECT id FROM sales {rest}")


def test_a_rebuild_brings_back_the_rows_of_a_longer_interval():
    shop = Shop(IDS)
    longer = program(IDS.replace("2 MINUTES", "9 MINUTES"))
    shop.sell(1, -5)
    shop.sell(2, 0)
    assert shop.ids_at(0) == [2]
    shop.restart(longer, rebuild=True)
    assert [shop.ids_at(0), shop.ids_at(5)] == [[1, 2], [2]]


@pytest.mark.essential
def test_a_stored_row_has_its_documented_format():
    shop = Shop(IDS)
    shop.sell(1, 0)
    shop.run()
    page = b'\0\0\0\1&\0\0\0\1\0\0\0\0\0\0\0{"id":1,"sold":"2024-03-31T12:00:00Z"}'
    assert shop.stored()["shop-v-expiring-changelog", 0, b"kA\0" + (2**63 + NOON * 1000).to_bytes(8)] == page


def test_a_join_with_constant_rows_stays_stateless():
    app = program("SELECT id FROM sales, (VALUES (1), (7)) ages(days) WHERE sold + to_days(days) > now()")
    assert set(app.plan().operators) == {"v-expiring", "v"}


@pytest.mark.parametrize(("time", "kept"), [("sold + INTERVAL 1 DAY", [1]), ("coalesce(sold, 'infinity')", [1, 2])])
def test_a_time_after_the_year_9999_never_expires(time, kept):
    shop = Shop(f"SELECT id FROM sales WHERE {time} > now()", KEYED)
    shop.put("sales", {"sold": "9999-12-31T23:59:59Z"}, key="1")
    shop.sell(2, None)
    shop.sell(3, 1)
    assert [shop.ids_at(0), shop.ids_at(2000)] == [[*kept, 3], kept]


def test_rows_of_a_captured_table_expire_by_their_latest_time():
    shop = Shop(IDS, KEYED.replace(";", " WITH (changes = 'debezium');"))

    def capture(operation, number, minute):
        row = {"id": number, "sold": f"2024-03-31T12:0{minute}:00Z"}
        before, after = (row, None) if operation == "d" else (None, row)
        event = {"op": operation, "before": before, "after": after, "source": {}}
        shop.put("sales", event, key=json.dumps({"id": number}))

    for number in 1, 2, 3:
        capture("c", number, 0)
    assert shop.ids_at(0) == [1, 2, 3]
    capture("u", 2, 2)
    capture("d", 3, 0)
    assert [shop.ids_at(1), shop.ids_at(3)] == [[1, 2], [2]]
    capture("u", 1, 4)
    assert [shop.ids_at(5), shop.ids_at(6)] == [[1], []]


def test_a_proctime_column_closes_windows_by_the_clock_but_hides_no_event_time():
    tables = f"{SALES} CREATE TABLE arrivals (id INT, sold AS proctime());"
    query = "SELECT minute(window_end) AS id FROM tumble({}, sold, INTERVAL 1 MINUTE) GROUP BY window_end"
    shop = Shop(query.format("arrivals"), tables)
    shop.send("arrivals", {"id": 7}, at=0)
    assert [shop.ids_at(0), shop.ids_at(2)] == [[], [1]]
    shop = Shop(query.format("sales"), tables, partitions=1)
    shop.sell(1, -30)
    shop.sell(1, 0)
    assert shop.ids_at(0) == [31]
    with pytest.raises(SqlError, match="ASOF JOIN"):
        program("FROM sales s JOIN arrivals FOR SYSTEM_TIME AS OF s.sold USING (id)", tables)
