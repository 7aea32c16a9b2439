"""`connect verify` while the databases change."""

from __future__ import annotations

import itertools

import pytest

from tests.connect.cdc.verify.database_pair import Pair

pytestmark = pytest.mark.external


@pytest.fixture
def stock(pair: Pair) -> Pair:
    for side in (pair.source, pair.target):
        side("CREATE TABLE stock (id int PRIMARY KEY, n int, name text)")
        side("INSERT INTO stock SELECT id, 0, 'a' FROM generate_series(1, 5) id")
    return pair


def test_rows_that_arrive_within_the_wait_do_not_count(stock: Pair) -> None:
    changes = "DELETE FROM stock WHERE id = 1; UPDATE stock SET n = 7 WHERE id = 2; INSERT INTO stock VALUES (9)"
    stock.source(changes)
    assert stock.differences(lambda: stock.now_s > 5 and stock.target(changes), wait_s=30) == []
    assert stock.now_s < 10


def test_a_difference_counts_after_the_wait_and_no_later(stock: Pair) -> None:
    stock.source("UPDATE stock SET n = 7 WHERE id = 2")
    assert stock.differences(wait_s=3) == [("different", 2, "n")]
    assert stock.now_s == pytest.approx(3)


def test_a_row_matches_if_the_copy_has_one_of_its_earlier_states(stock: Pair) -> None:
    change = "UPDATE stock SET n = n + 1 WHERE id = 2"
    stock.source(change)
    assert stock.differences(lambda: (stock.source(change), stock.target(change)), wait_s=30) == []


def test_a_row_that_changes_all_the_time_is_neither_different_nor_equal(stock: Pair) -> None:
    change = "UPDATE stock SET n = n + 100 WHERE id = 2"
    stock.source("UPDATE stock SET n = 1 WHERE id = 2")
    report = stock.verify(lambda: (stock.source(change), stock.target(change)), wait_s=30)
    assert (report.result, report.tables[0].findings) == ("changing", [("changing", {"id": 2}, ["n"])])
    assert stock.now_s < 5


def test_a_changing_row_differs_if_its_copy_stands_still(stock: Pair) -> None:
    change = "UPDATE stock SET n = n + 1 WHERE id = 2"
    stock.source(change)
    assert stock.differences(lambda: stock.source(change), wait_s=3) == [("different", 2, "n")]


def test_a_changing_row_differs_in_a_column_that_does_not_change(stock: Pair) -> None:
    change = "UPDATE stock SET n = n + 1 WHERE id = 2"
    stock.target("UPDATE stock SET name = 'wrong' WHERE id = 2")
    assert stock.differences(lambda: (stock.source(change), stock.target(change)), wait_s=3) == [
        ("different", 2, "name")
    ]


def test_a_state_that_the_source_had_only_between_two_looks_is_no_difference(stock: Pair) -> None:
    def change() -> None:
        stock.source("UPDATE stock SET n = n + 100 WHERE id = 2")
        stock.target("UPDATE stock SET n = n + 100, name = 'locked' WHERE id = 2")

    stock.source("UPDATE stock SET n = 1 WHERE id = 2")
    assert stock.verify(change, wait_s=0.2).result == "changing"


def test_a_row_that_is_deleted_and_inserted_again_is_not_extra(stock: Pair) -> None:
    changes = itertools.cycle(["INSERT INTO stock VALUES (2, 0, 'a')", "DELETE FROM stock WHERE id = 2"])
    stock.source("DELETE FROM stock WHERE id = 2")
    assert stock.differences(lambda: stock.source(next(changes)), wait_s=3) == []


def test_a_new_table_and_a_new_column_may_be_on_their_way(stock: Pair) -> None:
    changes = ["CREATE TABLE fresh AS SELECT 1 AS id; ALTER TABLE fresh ADD PRIMARY KEY (id)"]
    changes.append("ALTER TABLE stock ADD size int DEFAULT 4")
    stock.source(*changes)
    assert stock.differences(lambda: stock.target(changes.pop(0)), wait_s=30) == []


def test_no_transaction_is_open_while_it_waits(stock: Pair) -> None:
    stock.target("DELETE FROM stock")
    open_transactions = "SELECT query FROM pg_stat_activity WHERE state = 'idle in transaction'"
    seen = []
    stock.verify(lambda: seen.append(stock.source.execute(open_transactions)), wait_s=0.1)
    assert seen == [[]]


def test_suspects_beyond_the_memory_limit_are_checked_in_turns(stock: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("moldau.connect.verify.verification._PAGE_BYTES", 4000)
    stock.target("DELETE FROM stock")
    assert stock.differences() == [("missing", number) for number in range(1, 6)]
    [table] = stock.verify(differences=3).tables
    assert (table.result, table.differences, table.unchecked) == ("different", 3, 2)
