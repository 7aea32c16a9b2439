"""The output of an unfinished step is held durably, and only its net changes are written."""

from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, count
from moldau.streams.dsl.consistency import ConsistencyPlan
from moldau.streams.errors import Unwritable
from moldau.streams.runtime.guarantee import long_steps
from moldau.streams.testing import TestDriver


class Account(msgspec.Struct):
    cents: int


def bank(**options):
    app = App("bank")
    app.table("accounts", value=Account, **options).to("balances")
    app.table("rates", value=Account).to("current-rates")
    return app


def written(driver, topic="balances"):
    return [(record.key, record.value and record.json()["cents"]) for record in driver.read(topic)]


def finish(driver):
    driver._engine.incomplete_topics = set()
    driver.run()


def test_only_net_changes_are_written_and_unrelated_tables_continue():
    driver = TestDriver(bank(), partitions=2)
    for key in "same", "changed", "deleted":
        driver.send("accounts", Account(1), key=key)
    written(driver)
    driver._engine.incomplete_topics = {"accounts"}
    for key, last in ("same", Account(1)), ("changed", Account(3)), ("deleted", None), ("passing", None):
        driver.send("accounts", Account(2), key=key)
        driver.send("accounts", last, key=key)
    driver.send("rates", Account(9), key="euro")
    assert (written(driver), written(driver, "current-rates")) == ([], [(b"euro", 9)])
    finish(driver)
    assert sorted(written(driver)) == [(b"changed", 3), (b"deleted", None)]


def test_held_rows_survive_a_snapshot_and_a_restart_and_are_written_once():
    driver = TestDriver(bank())
    driver._engine.incomplete_topics = {"accounts"}
    driver.send("accounts", Account(1), key="ann", headers={"by": "atm"})
    driver.send("accounts", Account(2), key="bob")
    for _ in range(2):
        driver.save()
        driver.restart()
        driver.run()
    assert [(row.key, row.headers) for row in driver.read("balances")] == [(b"ann", [("by", b"atm")]), (b"bob", ())]


def test_the_status_says_how_long_views_have_waited():
    driver = TestDriver(bank())
    driver._engine.incomplete_topics = {"accounts"}
    driver.advance(timedelta(seconds=7))
    (message,) = long_steps(driver._engine.outputs.waiting_since_ms, driver.now_ms)
    assert message.startswith("accounts: a large change has been in progress for 7 s")
    finish(driver)
    assert not driver._engine.outputs.waiting_since_ms


def test_rows_that_share_an_output_key_are_all_written_in_order():
    app = App("bank")
    app.table("accounts", value=Account).with_key(lambda _: "same").to("balances")
    driver = TestDriver(app)
    for cents in range(3):
        driver.restart()
        driver._engine.incomplete_topics = {"accounts"}
        driver.send("accounts", Account(cents), key=str(cents))
    assert not written(driver)
    finish(driver)
    assert written(driver) == [(b"same", 0), (b"same", 1), (b"same", 2)]


@pytest.mark.parametrize("restarts", [False, True])
def test_a_row_with_a_new_key_is_written_only_with_its_last_value(restarts):
    app = App("bank")
    app.table("accounts", value=Account).with_key(lambda _: "same").to("balances")
    driver = TestDriver(app, partitions=2)
    for key, cents in ("passing", 1), ("passing", None), ("ann", 2), ("bob", 3), ("ann", 4):
        if restarts:
            driver.restart()
        driver._engine.incomplete_topics = {"accounts"}
        driver.send("accounts", cents and Account(cents), key=key)
    finish(driver)
    assert written(driver) == [(b"same", 3), (b"same", 4)]


@pytest.mark.parametrize("is_held", [False, True])
def test_a_captured_table_writes_each_change(is_held):
    driver = TestDriver(bank(changes="debezium"))
    driver._engine.incomplete_topics = {"accounts"} if is_held else set()
    for cents in 1, 2, 1:
        driver.put("accounts", {"op": "u", "after": Account(cents), "source": {}}, key='{"id":7}')
    driver.run()
    assert bool(early := written(driver)) != is_held
    finish(driver)
    assert [cents for _, cents in early + written(driver)] == [1, 2, 1]


def test_a_table_continues_while_a_topic_that_it_is_joined_with_is_incomplete():
    app = App("bank")
    rates = app.table("rates", value=Account)
    rates.to("current-rates")
    app.table("accounts", value=Account).join(rates, prefix="rate_").to("balances")
    driver = TestDriver(app)
    driver._engine.incomplete_topics = {"accounts"}
    for topic in "accounts", "rates":
        driver.send(topic, Account(1), key="euro")
    assert (written(driver), written(driver, "current-rates")) == ([], [(b"euro", 1)])


def test_the_stored_format_of_a_held_row():
    driver = TestDriver(bank())
    stored = b'\x92\xc4\x00\x81\xa8balances\x94\xc4\x03ann\xc4\x0b{"cents":7}\x05\xc0'
    driver._write("bank-accounts-table-changelog", b"\xc1kann", stored)
    driver.restart()
    driver.run()
    assert written(driver) == [(b"ann", 7)]


def test_output_beyond_the_limit_is_written_in_pieces_and_reported():
    driver = TestDriver(bank())
    engine = driver._engine
    engine.incomplete_topics = {"accounts"}
    engine.outputs.limit_bytes = 1
    for key in "abc":
        driver.send("accounts", Account(1), key=key)
    engine.incomplete_topics = set()
    engine.commit(driver.now_ms)
    assert written(driver) == [(b"a", 1)]
    assert "accounts-table exceeds moldau.step.output.max.bytes" in engine.output_problem
    assert (engine.ready("accounts", 0), engine.ready("rates", 0)) == (False, True)
    driver.run()
    assert (written(driver), engine.output_problem) == ([(b"b", 1), (b"c", 1)], "")


def test_a_held_row_that_its_topic_rejects_is_reported_and_deleted():
    class Rejecting(TestDriver):
        def _write(self, topic, key, value, *rest):
            if topic == "balances" and value:
                raise Unwritable("too large")
            super()._write(topic, key, value, *rest)

    driver = Rejecting(bank(errors="skip"))
    driver._engine.incomplete_topics = {"accounts"}
    driver.send("accounts", Account(1), key="ann")
    finish(driver)
    assert (written(driver), driver.dropped) == ([(b"ann", None)], {"broken": 1})


@pytest.mark.parametrize("looks_up", [False, True])
def test_the_step_that_keeps_an_output_outside_the_guarantee_is_named(looks_up):
    app = App("bank")
    payments = app.stream("payments")
    if looks_up:
        payments = payments.join(app.table("accounts"), on="account", name="owner")
    payments.group_by("account").aggregate("counts", n=count()).to("counts")
    assert ConsistencyPlan(app.plan()).eventual == ({"counts": "owner"} if looks_up else {})
