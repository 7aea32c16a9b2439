"""What can be rebuilt after records have expired, and what `diff` says about it."""

from datetime import timedelta

import pytest

from moldau.streams import App, StateMismatch, TestDriver, col, count, hopping, session, sliding, sum, tumbling
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.editing.decision import OnEdit
from moldau.streams.editing.editor import ProgramEditor
from moldau.streams.editing.memory_storage import MemoryStorage
from tests.streams.editing.interruptions import diff, expired
from tests.streams.editing.test_edits import KEEPS_WINDOWS, MINUTE, START, Account, large, started, totals, written

pytestmark = pytest.mark.slow

TWO_MINUTES = timedelta(minutes=2)


def windowed(window, *, is_edited, has_total=False, output="out"):
    app = App("test", settings=KEEPS_WINDOWS)
    grouped = app.stream("in", value=Account).group_by("bank").window(window)
    results = grouped.aggregate("windows", n=count(), **({"cents": sum("cents")} if is_edited else {}))
    results.to(output)
    if has_total:
        results.group_all().aggregate("total", n=sum("n"))
    return app


def with_records(app, partitions=1):
    driver = TestDriver(app, partitions=partitions, now_ms=START + 60 * MINUTE)
    for minute in (0, 1, 10, 20, 30, 31):
        driver.put("in", Account("x", minute), at=START + minute * MINUTE, partition=0 if minute else partitions - 1)
    driver.advance(timedelta(seconds=10))
    driver.read("out")
    return driver


@pytest.mark.parametrize(
    ("window", "partitions"),
    [(tumbling(TWO_MINUTES), 2), (hopping(TWO_MINUTES, timedelta(minutes=1)), 1), (sliding(TWO_MINUTES), 1)],
)
def test_windows_need_only_the_records_of_those_that_are_open(window, partitions):
    unedited, driver = (with_records(windowed(window, is_edited=flag), partitions) for flag in (True, False))
    with expired(START + MINUTE):
        driver.restart(windowed(window, is_edited=True), rebuild=True)
    for running in unedited, driver:
        running.send("in", Account("x", 5), at=START + 32 * MINUTE)
        running.advance(timedelta(hours=1))
    assert written(driver, "cents") == written(unedited, "cents") != []


@pytest.mark.parametrize(
    ("before", "after", "minute", "has_total"),
    [
        (tumbling(TWO_MINUTES), tumbling(TWO_MINUTES), 31, False),
        (tumbling(TWO_MINUTES), tumbling(TWO_MINUTES), 40, False),
        (tumbling(TWO_MINUTES), tumbling(timedelta(days=1)), 1, False),
        (tumbling(TWO_MINUTES), tumbling(TWO_MINUTES), 1, True),
        (session(timedelta(minutes=15)), session(timedelta(minutes=15)), 1, False),
    ],
)
def test_state_that_includes_an_expired_record_is_not_rebuilt(before, after, minute, has_total):
    driver = with_records(windowed(before, is_edited=False, has_total=has_total))
    with expired(START + minute * MINUTE), pytest.raises(StateMismatch, match="no longer holds"):
        driver.restart(windowed(after, is_edited=True, has_total=has_total), rebuild=True)


def test_a_new_output_gets_no_window_that_lacks_records():
    driver = with_records(windowed(tumbling(TWO_MINUTES), is_edited=False))
    with expired(START + MINUTE):
        driver.restart(windowed(tumbling(TWO_MINUTES), is_edited=True, output="new"), rebuild=True)
    assert written(driver, "cents", "new") == [(f'["x",{START + at * MINUTE}]', at) for at in (10, 20)]


def test_code_that_has_run_starts_although_it_cannot_be_rebuilt(caplog):
    driver = started(totals(), partitions=1)
    driver.restart(totals(100))
    with expired(START + 1):
        driver.restart(totals(100), rebuild=True)
    driver.send("in", Account("x", 500))
    assert written(driver, "n") == [("x", 3)]
    assert "not rebuilt, because in-0 no longer holds" in caplog.text


@pytest.mark.parametrize(
    ("before", "after", "phrases"),
    [
        (totals(), totals(), ["starts as it is"]),
        (totals(), totals(100), ["the program starts", "A rebuild is not possible"]),
        (
            large(0),
            large(100),
            ["does not start", "A rebuild reads 0 offsets", "read access to out", "from the stored tables"],
        ),
        (
            totals(),
            totals(cents=sum("cents")),
            ["does not start", "not possible", "--keep-state`. Then", "deletes all", "does not share the work"],
        ),
        (
            totals(),
            large(0),
            ["does not start", "A rebuild is not possible", "one at a time", "deletes all state", "does not share"],
        ),
    ],
)
def test_the_diff_offers_only_options_that_work(before, after, phrases):
    driver = started(before, partitions=1)
    with expired(START + 1):
        notes = diff(driver, after).notes
    assert all(phrase in note for phrase, note in zip(phrases, notes, strict=True)), notes


def test_a_kept_table_gains_a_field_and_an_aggregate_of_it_in_one_start():
    class WithFee(Account):
        fee: int = 0

    def banks(row, **columns):
        app = App("test")
        app.table("in", value=row).group_by("bank").aggregate("banks", n=count(), **columns).to("out")
        return app

    driver = started(banks(Account), partitions=1)
    with expired(START + 1):
        with pytest.raises(StateMismatch, match=r"--keep-state.*get the default of fee"):
            driver.restart(banks(WithFee, fees=sum("fee")), rebuild=True)
        driver.restart(banks(WithFee, fees=sum("fee")), keep_state=True)
    driver.restart(banks(WithFee, fees=sum("fee")))
    driver.send("in", WithFee("x", 1, 7), key="a")
    assert driver.read("out")[-1].json() == {"bank": "x", "n": 2, "fees": 7}


def test_a_stop_advises_no_rebuild_that_is_impossible():
    driver = started(totals(), partitions=1)
    with expired(START + 1), pytest.raises(StateMismatch, match=r"cents is new.*cannot rebuild.*--keep-state") as stop:
        driver.restart(totals(cents=sum("cents")))
    assert "--rebuild" not in str(stop.value)


def test_a_table_cannot_keep_rows_that_lack_a_field_without_a_default():
    class WithFee(Account):
        fee: int

    driver = started(large(0), partitions=1)
    app = App("test")
    app.table("in", value=WithFee).to("rows")
    with pytest.raises(StateMismatch, match="give it a default"):
        driver.restart(app, keep_state=True)


def test_rebuilding_all_stores_the_results_of_older_rows_from_the_stored_table(monkeypatch, caplog):
    def above(limit):
        app = App("test")
        kept = app.table("in", value=Account).filter(lambda account: account.cents > limit)
        kept.group_all().aggregate("all", cents=sum("cents")).to("out")
        return app

    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(ExecutionPlan, "_sent_plans", lambda _: {})
        driver = started(above(0), partitions=1)
    driver.restart(above(0))
    assert "--rebuild-all" in caplog.text
    with pytest.raises(StateMismatch, match=r"step 'all'.*--rebuild`$"):
        driver.restart(above(100))
    with expired(START + 1):
        driver._edit(above(0).plan(), OnEdit.REBUILD_ALL)
    driver.restart(above(100), keep_state=True)
    driver.send("in", None, key="a")
    assert written(driver, "cents") == [("all", 520)]
    assert "until that row changes" in caplog.text


def test_a_sql_view_gains_and_loses_an_aggregate_without_history():
    def view(columns):
        app = App("test")
        app.sql(f"""CREATE TABLE t (bank TEXT, cents BIGINT) WITH (topic = 'in');
            CREATE MATERIALIZED VIEW v WITH (topic = 'out') AS SELECT bank, {columns} FROM t GROUP BY bank""")
        return app

    driver = started(view("count(*) AS n"), partitions=1)
    for columns, row in ("count(*) AS n, sum(cents) AS c", {"n": 3, "c": 5}), ("sum(cents) AS c", {"c": 10}):
        with expired(START + 1):
            driver.restart(view(columns), keep_state=True)
        driver.send("in", Account("x", 5))
        assert driver.read("out")[-1].json() == {"bank": "x", **row}


def test_the_steps_after_a_table_that_starts_empty_lose_its_old_rows():
    def banks(name, **columns):
        app = App("test")
        table = app.stream("in", value=Account).group_by("bank").aggregate(name, **columns)
        table.group_all().aggregate("all", banks=count()).to("out")
        return app

    driver = started(banks("counts", n=count()), partitions=1)
    with expired(START + 1):
        driver.restart(banks("sums", cents=sum("cents")), keep_state=True)
    driver.send("in", Account("x", 5))
    assert written(driver, "banks")[-1] == ("all", 1)


@pytest.mark.parametrize("option", ["", ", changes = 'debezium'"])
def test_a_sql_table_with_a_key_gains_and_loses_a_column_without_history(option):
    def view(column, total):
        app = App("test")
        app.sql(f"""CREATE TABLE t (id TEXT PRIMARY KEY, {column} n INT) WITH (topic = 'in'{option});
            CREATE MATERIALIZED VIEW v WITH (topic = 'out') AS SELECT sum({total}) AS total FROM t""")
        return app

    def total_after(key, n):
        row = {"id": key, "n": n, "tax": 100}
        driver.send("in", {"op": "u", "before": None, "after": row, "source": {}} if option else row, key=key)
        driver.advance(timedelta(seconds=10))
        return driver.read("out")[-1].json()["total"]

    driver = TestDriver(view("", "n"), partitions=1, now_ms=START)
    assert [total_after("a", 1), total_after("b", 2)] == [1, 3]
    with expired(START + MINUTE):
        driver.restart(view("tax INT,", "n"))
        assert total_after("a", 10) == 12
        with pytest.raises(StateMismatch, match="its stored rows get the default of tax"):
            driver.restart(view("tax INT,", "tax"), rebuild=True)
        driver.restart(view("tax INT,", "tax"), keep_state=True)
    assert total_after("c", 4) == 200
    driver.restart(rebuild=True)
    assert total_after("d", 0) == 400
    with expired(START + 2 * MINUTE):
        driver.restart(view("tax INT,", "n"), rebuild=True)
        driver.restart(view("", "n"))
    assert total_after("a", 1) == 7


@pytest.mark.parametrize(
    ("before", "after"),
    [(col("cents") > 100, col("cents") > 15), (None, lambda row: row.cents > 15), (lambda row: row.cents > 100, None)],
)
def test_kept_state_never_retracts_a_row_that_it_has_not_added(before, after):
    def total(condition):
        app = App("test")
        rows = app.table("in", value=Account)
        (rows if condition is None else rows.filter(condition)).group_all().aggregate("all", n=count()).to("out")
        return app

    driver = started(total(before), partitions=1)
    with expired(START + 1):
        driver.restart(total(after), keep_state=True)
    for key in "abc":
        driver.send("in", None, key=key)
    assert driver.read("out")[-1].json()["n"] == 1


@pytest.mark.parametrize(
    "use", [", sum(cents) // count(*) AS mean FROM t GROUP BY 1", "FROM t GROUP BY 1 HAVING count(*) > 1"]
)
def test_an_aggregate_that_counts_from_now_on_is_not_used_in_a_formula_or_filter(use):
    def view(rest):
        app = App("test")
        app.sql(f"""CREATE TABLE t (bank TEXT, cents BIGINT) WITH (topic = 'in');
            CREATE MATERIALIZED VIEW v WITH (topic = 'out') AS SELECT bank, sum(cents) AS c {rest}""")
        return app

    driver = started(view("FROM t GROUP BY 1"), partitions=1)
    with pytest.raises(StateMismatch, match="column count is new, and a filter, HAVING or formula"):
        driver.restart(view(use), keep_state=True)
    driver.restart(view(", count(*) * 2 AS n FROM t GROUP BY 1"), keep_state=True)
    driver.send("in", Account("x", 5))
    assert driver.read("out")[-1].json() == {"bank": "x", "c": 215, "n": 2}


def test_edits_are_still_detected_after_a_step_has_rejected_a_stored_value():
    driver = started(large(0), partitions=1)
    driver.restart(large(0))
    storage = MemoryStorage(
        partitions=1,
        log=driver._log,
        writer=None,
        fetch_schemas=None,
        offsets={},
        routes=set(),
        stored=driver._manifest,
        sent=(),
    )
    ProgramEditor(large(0).plan()).distrust(storage, "in-table")
    with expired(START + 1):
        driver.restart(large(0), rebuild=True)
        with pytest.raises(StateMismatch, match="step 'large'"):
            driver.restart(large(100))


def test_a_rebuild_warns_of_a_new_table_whose_rows_have_expired():
    driver = started(large(0), partitions=1)
    app = App("test")
    driver.put("banks", Account("x", 1), key="x")
    app.table("in", value=Account).join(app.table("banks", value=Account), on="bank", prefix="b_").to("out")
    assert "new table banks" not in " ".join(diff(driver, app).notes)
    with expired(START + 1, ["banks"]):
        assert "new table banks" in " ".join(diff(driver, app).notes)


def test_the_diff_says_that_a_new_input_may_wait_for_the_old_version():
    driver = started(totals())
    driver.restart(totals())  # The driver's first manifest has no inputs.
    assert diff(driver, totals()).notes == ["The program starts as it is."]
    app = totals()
    app.stream("other").to("copy")
    assert "may wait until the old version has stopped" in diff(driver, app).notes[-1]
