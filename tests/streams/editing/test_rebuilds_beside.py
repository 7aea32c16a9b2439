"""A rebuild runs beside the old version, continues after a kill, and deletes only its own keys."""

import logging

import pytest

from moldau.streams import TaskFailed, TestDriver, col
from moldau.streams.editing.replay import Replay
from tests.streams.editing.interruptions import rebuild_beside
from tests.streams.editing.test_edits import (
    MINUTE,
    START,
    Account,
    large,
    ones_at,
    program,
    started,
    totals,
    windows,
    written,
)

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("checkpoints", [2, None])
def test_a_killed_rebuild_reads_no_record_twice(checkpoints, monkeypatch):
    fed = []
    feed = Replay._feed

    def counting(replay, place, records, end):
        fed.extend(records.keys if place[0] == "in" else ())
        feed(replay, place, records, end)

    monkeypatch.setattr(Replay, "_feed", counting)
    driver = started(totals())
    rebuild_beside(driver, totals(100), checkpoints)
    assert len(fed) in ((1, 2, 3) if checkpoints else (4,))
    driver.send("in", Account("x", 500), key="e")
    assert written(driver, "n") == [("x", 3)]
    driver.restart(totals(100), rebuild=True)
    assert (written(driver, "n"), sorted(fed)) == ([("x", 2), ("y", None)], [b"a", b"b", b"c", b"d", b"e"])
    assert not any(driver._log("test-rebuild-checkpoint"))


def test_a_rebuild_follows_the_stored_table_that_the_old_version_changes(caplog):
    caplog.set_level(logging.INFO, "moldau.streams.progress")
    driver = started(large(0))
    rebuild_beside(driver, large(100))
    for key, account in {"b": Account("x", 150), "d": Account("z", 5), "e": Account("y", 400)}.items():
        driver.send("in", account, key=key)
    rebuild_beside(driver, large(100))
    driver.send("in", None, key="e")
    driver.read("out")
    driver.restart(large(100), rebuild=True)
    assert written(driver, "cents") == [("x", 150), ("y", None), ("z", None)]
    assert caplog.text.count("continuing from its checkpoint") == 2


def test_the_checkpoint_of_other_code_is_not_continued():
    driver = started(totals(), partitions=1)
    rebuild_beside(driver, totals(250))
    driver.restart(totals(100), rebuild=True)
    assert written(driver, "n") == [("x", 1), ("y", None)]


def test_an_incomplete_checkpoint_is_not_continued():
    driver = started(totals(), partitions=1)
    rebuild_beside(driver, totals(100))
    del driver._log("test-rebuild-checkpoint")[0][1]
    driver.restart(totals(100), rebuild=True)
    assert written(driver, "n") == [("x", 1), ("y", None)]


def test_a_failed_rebuild_leaves_no_checkpoint():
    driver = started(totals(), partitions=1)
    with pytest.raises(TaskFailed):
        rebuild_beside(driver, totals(None))
    assert driver.read("test-rebuild-checkpoint")
    assert not any(driver._log("test-rebuild-checkpoint"))


@pytest.mark.parametrize(("last_minute", "starts"), [(3, [0, 1, 2]), (10, [])])
def test_results_of_an_earlier_round_are_due_until_the_old_version_has_passed_them(last_minute, starts):
    driver = TestDriver(windows(10), now_ms=START)
    for minute in range(3):
        driver.send("in", Account("x", 1), at=START + minute * MINUTE)
    rebuild_beside(driver, windows(1))
    driver.send("in", Account("x", 1), at=START + last_minute * MINUTE)
    driver.read("out")
    driver.restart(windows(1), rebuild=True)
    assert written(driver, "n") == ones_at(*starts)


def test_the_keys_of_another_producer_get_no_tombstones():
    def above(limit):
        return program(lambda app: app.table("in", value=Account).filter(col("cents") > limit).to("out"))

    driver = started(above(0))
    for key in "a", "other":
        driver.put("out", Account("w", 1), key=key)
    driver.read("out")
    driver.restart(above(100), rebuild=True)
    assert written(driver, "cents") == [("c", None)]
