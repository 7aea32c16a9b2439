"""Steps that cannot take a record back see each window result once, or report its revision."""

from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, TaskFailed, TestDriver, count, session, sliding, sum, tumbling
from moldau.streams.execution.input_rows import Sender
from moldau.streams.operators import final_results

NOW = 1_700_000_000_000
TEN = timedelta(seconds=10)


class Click(msgspec.Struct):
    user: str
    at: int


def counted(window=None, emit="close", **source):
    app = App("app")
    clicks = app.stream("clicks", value=Click, timestamp="at", **source)
    return app, clicks.group_by("user").window(window or tumbling(TEN), emit=emit).aggregate("counts", n=count())


def processing(app, results, partitions=1):
    results.group_by("user").process("p", lambda result, ctx: ctx.emit(result.n), value=int).to("out")
    return TestDriver(app, now_ms=NOW, partitions=partitions)


def output(driver, *seconds, user="ann"):
    for second in seconds:
        driver.send("clicks", Click(user, second * 1000), partition=0)
    return [record.json() for record in driver.read("out")]


@pytest.mark.slow
@pytest.mark.parametrize("emit", ["close", "update"])
@pytest.mark.parametrize(
    ("window", "expected"), [(tumbling(TEN), [2]), (session(TEN), [2]), (sliding(TEN), [1, 2, 1])], ids=repr
)
def test_a_processor_gets_each_result_once(window, expected, emit):
    driver = processing(*counted(window, emit))
    results = output(driver, 1, 2)
    driver.restart()
    assert results + output(driver, 50) == expected
    assert not any(driver.dropped.values())


def test_an_empty_partition_holds_no_result_back():
    driver = processing(*counted(emit="update"), partitions=2)
    assert output(driver, 1, 2) == []
    driver.advance(6 * TEN)
    assert output(driver) == [2]
    state = {(record.partition, record.key): record.value for record in driver.read("app-p-final-changelog")}
    assert not [key for (_, key), value in state.items() if value and key.startswith((b"kh", b"ki"))]


def test_a_session_waits_until_no_record_can_extend_it():
    driver = processing(*counted(session(TEN)))
    assert output(driver, 0, 15, 8, 60) == [3]


@pytest.mark.old_defaults
def test_a_revision_stops_the_program():
    driver = processing(*counted())
    output(driver, 1)
    driver.advance(6 * TEN)
    with pytest.raises(TaskFailed, match=r"p has already processed the old result.*idle=None"):
        output(driver, 2)


@pytest.mark.parametrize("window", [tumbling(TEN), session(TEN)], ids=repr)
@pytest.mark.old_defaults
def test_a_revision_is_a_dead_letter_and_a_first_result_is_not(window):
    driver = processing(*counted(window, dead_letters="dead"))
    output(driver, 1)
    driver.advance(6 * TEN)
    results = output(driver, 2) + output(driver, 3, user="bob")
    driver.restart()
    driver.advance(6 * TEN)
    assert results + output(driver) == [1, 1]
    assert [record.json()["n"] for record in driver.read("dead")] == [1, 2]


async def keep(_):
    return True


@pytest.mark.slow
@pytest.mark.parametrize(
    ("build", "expected"),
    [
        (lambda counts: counts.deduplicate("user", within=6 * TEN), [2]),
        (lambda counts: counts.merge(counts).filter(keep).deduplicate("n", within=6 * TEN), [2, 1]),
        (lambda counts: counts.group_by("user").reduce("first", lambda first, _: first), [2, 2]),
        (lambda counts: counts.group_by("user").window(session(2 * TEN)).aggregate("busy", n=sum("n")), [3]),
        (lambda counts: counts.join(counts, window=tumbling(TEN), prefix="b_").deduplicate("n", within=TEN), [2, 1]),
    ],
    ids=["deduplicate", "merge and async", "reduce", "session", "join"],
)
@pytest.mark.old_defaults
def test_other_steps_take_final_results(build, expected):
    app, counts = counted(emit="update")
    build(counts).to("out")
    driver = TestDriver(app, now_ms=NOW)
    rows = output(driver, 1, 2, 11)
    driver.advance(9 * TEN)
    assert [row["n"] for row in rows + output(driver)] == expected
    driver.close()


def test_a_table_without_windows_has_no_final_results():
    app, counts = counted()
    with pytest.raises(ValueError, match="totals can be updated at any time"):
        processing(app, counts.group_by("user").aggregate("totals", n=sum("n")))


def test_the_stored_format_is_stable():
    result = final_results._decode_result(b"\x95\x02\x01\xc4\x01k\xc4\x02{}\xc0")
    assert result == final_results.HeldResult(stream_time=2, time=1, key=b"k", value=b"{}", headers=None)
    assert final_results._held_key(Sender(0, 3), 2) == b"h\0\0\0\3\x80\0\0\0\0\0\0\2"
