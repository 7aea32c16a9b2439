"""Windowed aggregations equal a row-by-row model, however records come in batches, partitions take turns, and the
program is started anew."""

from __future__ import annotations

from collections import defaultdict
from datetime import timedelta
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.streams import App, TestDriver, col, count, max, mean, min, sum, tumbling
from moldau.streams.engine.engine import StreamEngine
from tests.support.scale import examples

SIZE = 10
GRACE = 5
PAGES = ["/a", "/b", "ü"]
PARTITIONS = len(PAGES)
BEGIN = 1_000_000


class Row(msgspec.Struct):
    page: str | None
    size: int
    at: int


def program(by_key: bool) -> App:
    app = App("test")
    rows = app.stream("rows", value=Row, timestamp="at").filter(col("size") != 3)
    grouped = rows.group_by_key() if by_key else rows.group_by("page")
    table = grouped.window(tumbling(timedelta(milliseconds=SIZE)), grace=timedelta(milliseconds=GRACE)).aggregate(
        "sizes", n=count(), total=sum("size"), least=min("size"), most=max("size"), average=mean("size")
    )
    table.to("results")
    return app


def model(partitions: list[list[Row]]) -> tuple[dict[tuple[str, int], list[int]], dict[str, int]]:
    """The sizes of each group and window, and what is dropped: one row after the other."""
    groups: dict[tuple[str, int], list[int]] = defaultdict(list)
    dropped: dict[str, int] = defaultdict(int)
    for rows in partitions:
        time = 0
        for row in rows:
            time = time if time > row.at else row.at
            start = row.at // SIZE * SIZE
            if row.size == 3:
                continue
            if row.page is None:
                dropped["null-key"] += 1
            elif start + SIZE + GRACE <= time:
                dropped["late"] += 1
            else:
                groups[row.page, start].append(row.size)
    return groups, dropped


ROWS = st.tuples(
    st.integers(0, PARTITIONS - 1),
    st.builds(
        Row,
        page=st.sampled_from([*PAGES, None]),
        size=st.integers(-3, 5),
        at=st.integers(BEGIN, BEGIN + 60),
    ),
)
# A row, or None: work off what has come. "restart": as a new process; "save": take a snapshot for it.
DEEDS = st.lists(st.one_of(ROWS, ROWS, ROWS, st.none(), st.sampled_from(["restart", "save"])), max_size=40)


@pytest.mark.prove
@pytest.mark.parametrize("by_key", [False, True])
@settings(max_examples=examples(5), deadline=None)
@given(deeds=DEEDS)
@pytest.mark.old_defaults
def test_windows_equal_a_row_by_row_model(by_key: bool, deeds: list[Any]) -> None:
    driver = TestDriver(program(by_key), partitions=PARTITIONS)
    # A partition without any record holds no window open for others, so each has one from the start.
    partitions = [[Row(page, 1, BEGIN)] for page in PAGES]
    dropped: dict[str, int] = defaultdict(int)

    def restart() -> None:
        for reason, number in driver.dropped.items():
            dropped[reason] += number
        driver.restart()

    for partition, (row,) in enumerate(partitions):
        driver.put("rows", row, key=row.page, partition=partition)
    for deed in deeds:
        if deed is None:
            driver.run()
        elif deed == "save":
            driver.run()
            driver.save()
        elif deed == "restart":
            driver.run()
            restart()
        else:
            partition, row = deed
            if by_key and row.page is not None:
                partition = PAGES.index(row.page)  # a key has one partition
            partitions[partition].append(row)
            driver.put("rows", row, key=row.page, partition=partition)
    driver.run()
    driver.advance(timedelta(seconds=10))
    restart()

    groups, gone = model(partitions)
    expected = {
        key: (len(sizes), *fold(sizes), pytest.approx(fold(sizes)[0] / len(sizes))) for key, sizes in groups.items()
    }
    results = [record.json() for record in driver.read("results")]
    name = "key" if by_key else "page"
    found = {
        (row[name], row["window_start"]): (row["n"], row["total"], row["least"], row["most"], row["average"])
        for row in results
    }
    assert len(found) == len(results)  # each window once
    assert found == expected
    assert {reason: number for reason, number in dropped.items() if number} == gone


def fold(sizes: list[int]) -> tuple[int, int, int]:
    ordered = sorted(sizes)
    total = 0
    for size in sizes:
        total += size
    return total, ordered[0], ordered[-1]


def test_operators_handle_few_rows_in_a_commit_while_memory_is_tight(monkeypatch):
    monkeypatch.setattr("moldau.streams.execution.work_budget._TIGHT_ROWS", 10)
    commit = StreamEngine.commit
    calls = []

    def counted(engine, now_ms):
        calls.append(0)
        commit(engine, now_ms)

    def on_record(_value, _ctx):
        calls[-1] += 1

    monkeypatch.setattr(StreamEngine, "commit", counted)
    app = App("test")
    app.stream("numbers", value=int).group_by("value").process("seen", on_record, state=int)
    driver = TestDriver(app, partitions=2, memory_bytes=1 << 20)
    for number in range(45):
        driver.put("numbers", number, partition=0)
    driver.run()
    assert [each for each in calls if each] == [10, 10, 10, 10, 5]
