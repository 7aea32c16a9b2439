"""The join of changing rows against nested loops, and the stored state of the operators that use it."""

import json
import random
from collections import Counter
from pathlib import Path

import msgspec
import numpy as np
import pytest

from moldau.streams import App, col
from moldau.streams.columnar.binary import binary
from moldau.streams.dsl.join_results import OUTER_SIDES
from moldau.streams.dsl.tables import MatchNode
from moldau.streams.engine.operator_services import OperatorServices
from moldau.streams.errors import StateMismatch
from moldau.streams.operators.joins.changing_rows import ChangingJoin
from moldau.streams.state import row_index
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.row_index import Changes, RowIndex
from moldau.streams.state.size_limit import SizeLimit
from moldau.streams.testing import TestDriver
from tests.support.scale import seed_range


def changes_of(counts):
    keys = binary([key for key, _ in counts])
    rows = binary([row for _, row in counts])
    return Changes(keys, rows, np.array(list(counts.values()), np.int64))


def nested_loops(sides, how, has_condition):
    lefts, rights = (list(side.elements()) for side in sides)
    pairs = [(key, a, b) for key, a in lefts for other, b in rights if key == other and (a < b or not has_condition)]
    matched = {(key, a) for key, a, _ in pairs}, {(key, b) for key, _, b in pairs}
    results = Counter(() if how in ("semi", "anti") else pairs)
    if how not in ("inner", "right"):
        results.update((key, a, None) for key, a in lefts if ((key, a) in matched[0]) == (how == "semi"))
    if how in ("right", "outer"):
        results.update((key, None, b) for key, b in rights if (key, b) not in matched[1])
    return results


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("changing_join_seeds", test=1, prove=200))
@pytest.mark.parametrize("has_condition", [False, True])
@pytest.mark.parametrize("how", OUTER_SIDES)
def test_results_follow_random_changes_and_no_state_is_left(how, has_condition, seed, monkeypatch):
    monkeypatch.setattr(row_index, "PAGE_BYTES", 0)
    monkeypatch.setattr(row_index, "PAGE_ROWS", 1 + seed % 2)
    monkeypatch.setattr(row_index, "PAGES_MAX", 9)
    dice = random.Random(seed)
    store = KeyedStore(packed=True)
    sides = (Counter(), Counter())
    results = Counter()

    def collect(joined):
        for *result, count in zip(*joined, strict=True):
            results[tuple(result)] += count

    join = ChangingJoin(store, how, collect)

    def change(side, counts):
        def condition(at, others):
            return (others < changes.rows[at] if side else changes.rows[at] < others).to_numpy()

        join.apply(side, changes := changes_of(counts), condition if has_condition else None)
        sides[side].update({row: max(count, -sides[side][row]) for row, count in counts.items()})
        assert results == nested_loops(sides, how, has_condition)

    for _ in range(20):
        side, keys = dice.randrange(2), dice.choices([b"", b"a", b"a\0\0\0\1"], [1, 6, 1], k=dice.randrange(12))
        gone = dice.sample(list(+sides[side]), dice.randrange(len(+sides[side]) + 1))
        change(side, dict.fromkeys(gone, -2) | {(key, b"%d" % dice.randrange(20)): dice.randint(-1, 3) for key in keys})
    for side in 0, 1:
        change(side, dict.fromkeys(sides[side], -1000))
    assert not list(store.range(b""))


def test_a_change_writes_one_small_page_however_many_rows_its_key_has():
    store = KeyedStore(packed=True)
    index = RowIndex(store, b"A")
    rows = [b"row %d" % number for number in range(20_000)]
    index.apply(changes_of({(b"key", row): 1 for row in rows}))
    store.take_changes()
    index.apply(changes_of({(b"key", rows.pop()): -1}))
    _, (page,) = store.take_changes()
    assert len(page) <= row_index.PAGE_BYTES
    assert sorted(row for _, batch, _ in index.rows(binary([b"key"])) for row in batch) == sorted(rows)


class Row(msgspec.Struct):
    k: str
    n: int


def sample_program():
    app = App("app")
    left, right = (app.table(topic, value=Row) for topic in "lr")
    left.join(right, on="k", how="left", prefix="r_", name="foreign").to("foreign")
    left.join(right, how="outer", prefix="r_", name="keyed").to("keyed")
    left.join_current(right, "k", how="outer", prefix="r_", name="equal").to("equal")
    left.join_current(right, "k", how="outer", where=col("n") < col("r_n"), prefix="r_", name="less").to("less")
    return app


def sample_driver():
    """The stored samples hold the changelogs of this driver."""
    driver = TestDriver(sample_program())
    for key, row in enumerate([Row("a\0", 1), Row("a\0", 1), Row("a\0", 7), Row("b", 1)]):
        driver.put("l", row, key=str(key))
    for key in "a\0", "c", "1":
        driver.put("r", Row(key, 5), key=key)
    driver.run()
    return driver


@pytest.mark.essential
@pytest.mark.parametrize("version", ["0.4", "0.5"])
def test_joins_continue_with_stored_state_and_without_their_input(version, monkeypatch):
    def outputs(driver):
        topics = "foreign", "keyed", "equal", "less"
        return Counter((topic, row.key, row.value, len(row.headers)) for topic in topics for row in driver.read(topic))

    def one_piece(task, work):
        task.has_backlog = bool(work(2))
        return not task.has_backlog

    outputs(unstopped := sample_driver())
    restored = TestDriver(sample_program())
    for topic, key, value in json.loads(Path(__file__).with_name("table_join_state.json").read_text())[version]:
        restored.put(topic, value.encode("latin-1"), key=key.encode("latin-1"))
    monkeypatch.setattr(OperatorServices, "in_pieces", one_piece)
    changes = [("r", "a\0", Row("a\0", 9)), ("l", "1", Row("c", 1)), ("r", "b", Row("b", 2)), ("r", "a\0", None)]
    for topic, key, row in changes:
        restored.restart()
        for driver in restored, unstopped:
            driver.send(topic, row, key=key)
        assert outputs(restored) == outputs(unstopped) != {}
    assert not restored.dropped


def test_a_version_that_lacks_the_format_rejects_the_state(monkeypatch):
    driver = sample_driver()
    monkeypatch.setattr(MatchNode, "state_format", "")
    with pytest.raises(StateMismatch, match=r"in the format of version 0\.5"):
        driver.restart()


def test_queued_rows_fit_a_lowered_message_size(monkeypatch):
    driver = TestDriver(sample_program())
    driver._engine.clock.size_limit = SizeLimit(8000)
    monkeypatch.setattr(OperatorServices, "in_pieces", lambda *_: False)
    for key in range(100):
        driver.put("l", Row("long key " * 10, key), key=str(key))
    driver.run()
    sizes = [len(record.value) for record in driver.read("app-equal-changelog")]
    assert max(sizes) < 8000 < sum(sizes)


@pytest.mark.slow  # it compiles kernels
def test_rows_that_were_stored_in_a_batch_are_found_singly_in_their_split_pages():
    index = RowIndex(KeyedStore(packed=True), b"A")
    rows = [random.Random(size).randbytes(size) for size in range(300)]
    index.apply(Changes(binary([b"key"] * len(rows)), binary(rows), np.ones(len(rows), np.int64)))
    assert index.has_all([(b"key", row) for row in rows])
