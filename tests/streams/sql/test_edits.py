"""An edited script gives the new query's answer, or stops."""

import json
from datetime import timedelta

import pytest

from moldau.core.base.errors import ConfigError
from moldau.streams import App, StateMismatch, TestDriver
from tests.support.scale import only_in_prove
from tests.support.sql_views import current_rows

pytestmark = pytest.mark.slow

SCRIPT = """
CREATE TABLE bids (item TEXT, price BIGINT, note TEXT);
CREATE MATERIALIZED VIEW totals AS SELECT item, sum(price * 2) AS total FROM bids WHERE price > 0 GROUP BY item;
"""


def app_of(script):
    app = App("shop")
    app.sql(script)
    return app


def started(script=SCRIPT):
    driver = TestDriver(app_of(script))
    for price in 1, 10:
        driver.send("bids", {"item": "lamp", "price": price})
    return driver


def totals(driver):
    driver.send("bids", {"item": "lamp", "price": 100})
    return [json.loads(row)["total"] for row in current_rows(driver.read("totals"))]


@pytest.mark.parametrize(("old", "new", "total"), [("> 0", "> 5", 220), ("* 2", "* 3", 333), ("BIGINT", "INT", 222)])
def test_another_query_needs_a_rebuild(old, new, total):
    driver = started()
    with pytest.raises(StateMismatch):
        driver.restart(app_of(SCRIPT.replace(old, new)))
    driver.restart(app_of(SCRIPT.replace(old, new)), rebuild=True)
    assert totals(driver) == [total]


def test_the_same_query_keeps_its_state():
    driver = started()
    driver.restart(app_of(SCRIPT.replace("sum(price * 2)", "\n  SUM( Bids.PRICE*2 ) -- doubled\n")))
    assert totals(driver) == [222]


@pytest.mark.parametrize(
    "script", [SCRIPT, SCRIPT.replace("sum", "").replace("GROUP BY item", "")], ids=["sum", "rows"]
)
def test_a_new_view_without_state_is_filled_and_an_edited_one_warns(script, caplog):
    driver = started(script)
    driver.read("totals")
    script = script.replace("TEXT);", "TEXT); CREATE MATERIALIZED VIEW prices AS SELECT price AS p, _key FROM bids;")
    with pytest.raises(StateMismatch, match="program: output 'prices': it is new"):
        driver.restart(app_of(script))
    driver.restart(app_of(script), rebuild=True)
    assert (driver.read("totals"), "the old rows stay in the topic" in caplog.text) == ([], False)
    driver.restart(app_of(script.replace("price AS p", "-price AS p")))
    assert "output 'prices': its query or its steps have changed" in caplog.text
    driver.send("bids", {"price": 100})
    assert [record.json()["p"] for record in driver.read("prices")] == [1, 10, -100]


@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
def test_a_new_view_finds_the_versions_of_a_table_that_was_not_read_before(key):
    script = f"""CREATE TABLE o (g TEXT, t BIGINT) WITH (timestamp = 't'); CREATE MATERIALIZED VIEW x AS FROM o;
        CREATE TABLE p (id TEXT {key}, t BIGINT) WITH (timestamp = 't');"""
    driver = TestDriver(app_of(script))
    for time in 10, 20:
        driver.put("p", b'{"id": "a", "t": %d}' % time, key=b"a")
        driver.send("o", {"g": "a", "t": time + 1})
    script += "CREATE MATERIALIZED VIEW v AS SELECT p.t FROM o ASOF LEFT JOIN p ON g = id AND o.t >= p.t"
    driver.restart(app_of(script), rebuild=True)
    driver.advance(timedelta(minutes=1))
    assert [record.json()["t"] for record in driver.read("v")] == [10, 20]


def test_a_view_that_moves_to_an_unread_table_loses_its_old_rows():
    script = """CREATE TABLE a (id TEXT PRIMARY KEY); CREATE TABLE b (id TEXT PRIMARY KEY);
        CREATE MATERIALIZED VIEW v AS FROM {}"""
    driver = TestDriver(app_of(script.format("a")))
    for table in "a", "b":
        driver.send(table, {"id": table}, key=table)
    with pytest.raises(StateMismatch, match="output 'v': its rows were computed from other topics"):
        driver.restart(app_of(script.format("b")))
    driver.restart(app_of(script.format("b")), rebuild=True)
    driver.run()
    assert current_rows(driver.read("v")) == ['{"id":"b"}']


@pytest.mark.parametrize(("old", "new"), [("false", "true"), ("true", "false")])
def test_a_topic_cannot_have_both_appended_and_updated_rows(old, new):
    script = SCRIPT + "CREATE MATERIALIZED VIEW v WITH (updating = {}, topic = '{}') AS SELECT price FROM bids"
    driver = started(script.format(old, "v"))
    with pytest.raises(ConfigError, match="topic delete v"):
        driver.restart(app_of(script.format(new, "v")), rebuild=True)
    driver.restart(app_of(script.format(new, "other")), rebuild=True)
    assert len(driver.read("other")) == 2


@pytest.mark.essential
def test_offsets_that_a_release_without_sql_has_committed_need_a_rebuild(caplog, monkeypatch):
    script = SCRIPT + "CREATE MATERIALIZED VIEW v AS SELECT price FROM bids"
    driver = started(script)
    driver.restart(app_of(script))  # stores a manifest
    monkeypatch.setattr(driver._engine, "frontiers", lambda *_: {})
    driver.run()
    with pytest.raises(StateMismatch, match="read while Moldau was downgraded"):
        driver.restart(app_of(script))
    assert "output 'v': it lacks the records" in caplog.text
    driver.restart(app_of(script), rebuild=True)
    driver.restart(app_of(script))
    assert totals(driver) == [222]


@pytest.mark.parametrize(
    "query", ["SELECT low.n AS a, high.n AS b FROM {} JOIN {} USING (item)", "FROM {} UNION ALL FROM {}"]
)
def test_state_cannot_be_kept_when_inputs_may_have_changed_places(query):
    counts = "SELECT item, count(*) AS n FROM bids WHERE price {} 5 GROUP BY item"
    script = f"""{SCRIPT} CREATE VIEW low AS {counts.format("<")}; CREATE VIEW high AS {counts.format(">")};
        CREATE MATERIALIZED VIEW v AS {query}"""
    driver = started(script.format("low", "high"))
    driver.restart(app_of(script.format("low", "high").replace("BIGINT", "BIGINT NOT NULL")), keep_state=True)
    with pytest.raises(StateMismatch, match="may belong to another input"):
        driver.restart(app_of(script.format("high", "low")), keep_state=True)


def test_other_names_and_expressions_of_the_same_aggregates_need_no_input():
    columns = "max(-price) AS least, upper(item) AS name, round(sum(price * 2), 1) AS total"
    script = """CREATE TABLE bids (item TEXT, price BIGINT);
        CREATE MATERIALIZED VIEW totals AS SELECT {} FROM bids GROUP BY ALL"""
    driver = started(script.format("upper(item) AS item, sum(price * 2) AS s, max(-price) AS low"))
    for records in driver._log("bids"):
        records[:] = [None] * len(records)  # a replay would fail
    driver.restart(app_of(script.format(columns)), rebuild=True)
    assert totals(driver) == [222]


def test_an_edit_of_an_expression_that_duckdb_evaluates_is_noticed():
    script = SCRIPT.replace("sum(price * 2)", "round(sum(price) * {})")
    driver = started(script.format(1.5))
    with pytest.raises(StateMismatch):
        driver.restart(app_of(script.format(2.5)))
    driver.restart(app_of(script.format(2.5)), rebuild=True)
    assert driver.read("totals")[-1].json()["total"] == 28


def test_a_query_without_a_name_cannot_keep_the_state_of_another():
    def program(*prices):
        app = app_of(SCRIPT)
        for price in prices:
            app.sql(f"SELECT count(*) AS n FROM bids WHERE price > {price}").to(f"above-{price}")
        return app

    driver = TestDriver(program(0, 5))
    driver.send("bids", {"price": 1})
    edited = app_of(SCRIPT.replace("BIGINT", "BIGINT NOT NULL"))
    edited.sql("SELECT count(*) AS n FROM bids WHERE price > 5").to("above-5")
    with pytest.raises(StateMismatch, match="another input or query"):
        driver.restart(edited, keep_state=True)
    driver.restart(program(5))  # it only has another number, so it finds its own state
    driver.send("bids", {"price": 6})
    assert driver.read("above-5")[-1].json() == {"n": 1}


@pytest.mark.usefixtures("own_databases")
@pytest.mark.parametrize("edited", [int | None, *only_in_prove(float)])
def test_another_parameter_type_of_a_function_needs_a_rebuild(edited):
    def program(annotation):
        def digits(price: annotation) -> int:
            return len(str(price))

        app = App("shop")
        app.sql(SCRIPT.replace("price * 2", "digits(price)"), functions=[digits])
        return app

    driver = TestDriver(program(int))
    driver.send("bids", {"item": "lamp", "price": 1})
    driver.restart(program(int))
    with pytest.raises(StateMismatch):
        driver.restart(program(edited))


@pytest.mark.filterwarnings("ignore:.*grows without bound")
@pytest.mark.parametrize(
    "query",
    [
        "SELECT id, lag(id) OVER (ORDER BY t) AS earlier FROM e",
        "SELECT id FROM e QUALIFY row_number() OVER (PARTITION BY id ORDER BY t) = 1",
        "SELECT min(id) AS id FROM session(e, t, INTERVAL '5 seconds') GROUP BY window_start",
    ],
)
def test_a_rebuild_with_a_longer_grace_repeats_no_row(query):
    script = f"""CREATE TABLE e (id INT, t BIGINT) WITH (timestamp = 't', grace = '1 second');
        CREATE MATERIALIZED VIEW v AS {query}"""
    driver = TestDriver(app_of(script))
    for second in 0, 10, 20, 30:
        driver.send("e", {"id": second, "t": second * 1000})
    driver.restart(app_of(script.replace("1 second", "1 minute")), rebuild=True)
    for second in 40, 500:
        driver.send("e", {"id": second, "t": second * 1000})
    assert [record.json()["id"] for record in driver.read("v")] == [0, 10, 20, 30, 40]


@pytest.mark.parametrize(
    ("query", "kind", "answers"),
    [
        ("count(DISTINCT id) AS n FROM t", "TEXT", [2]),
        ("id AS n FROM t LEFT JOIN (SELECT count(*) AS c FROM t) ON c > 1", "DOUBLE", [1, 1, 2]),
    ],
)
def test_state_cannot_be_kept_after_a_column_has_changed_its_type(query, kind, answers):
    script = f"CREATE TABLE t (id INT, status TEXT); CREATE MATERIALIZED VIEW v AS SELECT {query}"
    driver = TestDriver(app_of(script))
    driver.send("t", {"id": 1, "status": "old"})
    with pytest.raises(StateMismatch, match=r"the type of the column t\.id has changed"):
        driver.restart(app_of(script.replace("INT", kind)), keep_state=True)
    driver.restart(app_of(script.replace("INT", kind)), rebuild=True)
    for number in 1, 2:
        driver.send("t", {"id": number, "status": "new"})
    assert sorted(json.loads(row)["n"] for row in current_rows(driver.read("v"))) == answers


@pytest.mark.filterwarnings("ignore:.*grows without bound")
@pytest.mark.parametrize(
    ("old", "new", "query", "rows"),
    [
        ("n INT", "m INT", "FROM t QUALIFY row_number() OVER (PARTITION BY id ORDER BY _offset DESC) = 1", 1),
        ("n INT", "n INT, m INT", "SELECT a.* FROM t a LEFT JOIN t b USING (id)", 4),
    ],
)
def test_state_cannot_be_kept_after_its_rows_have_gained_or_lost_a_column(old, new, query, rows):
    script = f"CREATE TABLE t (id TEXT, {{}}); CREATE MATERIALIZED VIEW v AS {query}"
    driver = TestDriver(app_of(script.format(old)))
    driver.send("t", {"id": "a", "n": 1, "m": 1}, key="a")
    with pytest.raises(StateMismatch, match=r"--rebuild`$"):
        driver.restart(app_of(script.format(new)), keep_state=True)
    driver.restart(app_of(script.format(new)), rebuild=True)
    driver.send("t", {"id": "a", "n": 2, "m": 2}, key="a")
    assert len(list(current_rows(driver.read("v")))) == rows


@pytest.mark.parametrize(("corrected", "errors"), [(", note TEXT", "skip"), ("", "stop")])
def test_a_rebuild_includes_the_records_that_were_skipped_for_an_unused_column(corrected, errors, caplog):
    script = SCRIPT.replace(", note TEXT)", "{}) WITH (errors = '{}')")
    script += "CREATE MATERIALIZED VIEW prices AS SELECT price FROM bids"
    driver = started(script.format(", note INT", "skip"))
    driver.send("bids", {"item": "lamp", "price": 1000, "note": "urgent"})
    driver.restart(app_of(script.format(", note INT, added INT", errors)))
    assert "note" not in caplog.text
    driver.restart(app_of(script.format(f"{corrected}, added INT", errors)))
    assert "skipped for the column note INTEGER" in caplog.text
    assert "output 'prices'" in caplog.text
    driver.restart(rebuild=True)
    assert totals(driver) == [2222]


def test_an_unused_column_of_a_table_that_skips_nothing_needs_no_rebuild():
    driver = started()
    for records in driver._log("bids"):
        records[:] = [None] * len(records)  # a replay would fail
    driver.restart(app_of(SCRIPT.replace("note TEXT", "note INT")), rebuild=True)
    assert totals(driver) == [222]


def test_a_rebuild_warns_of_an_output_that_python_reads_again(caplog):
    def program(script):
        app = app_of(script)
        app.stream("totals").to("copies")
        return app

    driver = TestDriver(program(SCRIPT))
    driver.send("bids", {"item": "lamp", "price": 1})
    driver.restart(program(SCRIPT), rebuild=True)
    assert "reads its own output" not in caplog.text
    driver.restart(program(SCRIPT.replace("> 0", "> 5")), rebuild=True)
    assert "reads its own output totals" in caplog.text


@pytest.mark.parametrize(("narrow", "wide"), [("INTEGER", "BIGINT"), ("DECIMAL(8,2)", "DECIMAL(12,2)")])
def test_a_column_can_keep_its_totals_with_a_wider_type_but_not_with_a_narrower_one(narrow, wide):
    script = SCRIPT.replace(" * 2", "")
    driver = started(script.replace("BIGINT", narrow))
    driver.restart(app_of(script.replace("BIGINT", wide)), keep_state=True)
    assert list(map(float, totals(driver))) == [111]
    with pytest.raises(StateMismatch, match="the type of the column"):
        driver.restart(app_of(script.replace("BIGINT", narrow)), keep_state=True)


def test_the_table_of_an_asof_join_gains_an_unused_column():
    script = """CREATE TABLE o (g TEXT, t BIGINT) WITH (timestamp = 't');
        CREATE TABLE p (id TEXT PRIMARY KEY, {} t BIGINT) WITH (timestamp = 't');
        CREATE MATERIALIZED VIEW v AS SELECT p.t FROM o ASOF JOIN p ON g = id AND o.t >= p.t"""
    driver = TestDriver(app_of(script.format("")))
    driver.send("p", {"id": "a", "t": 10}, key="a")
    driver.restart(app_of(script.format("note TEXT,")))
    driver.send("p", {"id": "a", "t": 20, "note": "new"}, key="a")
    for time in 11, 21:
        driver.send("o", {"g": "a", "t": time})
    driver.advance(timedelta(minutes=1))
    assert [record.json()["t"] for record in driver.read("v")] == [10, 20]
