"""Each record is in exactly one object, wherever a task crashes, freezes or loses a response."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Mapping
from contextlib import suppress
from random import Random

import pytest
from obstore.exceptions import GenericError
from obstore.store import MemoryStore

from moldau.connect.batching import TargetUnavailable
from moldau.connect.fingerprinting import LastRecord
from moldau.connect.records import SinkRecord
from moldau.connect.s3.commits import Fenced
from moldau.connect.s3.errors import StoreRejected
from moldau.connect.s3.writer import OffsetWentBack
from tests.support.apps.s3_memory import PLACE, MemoryS3Sink, drain, objects, records_of, rows, started

MESSAGES = 9
EXPECTED = [(offset, copy) for offset in range(MESSAGES) for copy in range(offset % 3)]
TIMED = {"partitioner.class": "TimeBasedPartitioner", "path.format": "mm", "partition.duration.ms": "60000"}
LAYOUTS = {
    "default": {"flush.size": "3"},
    "field": {"partitioner.class": "FieldPartitioner", "partition.field.name": "luck", "flush.size": "5"},
    "wall clock": {**TIMED, "rotate.schedule.interval.ms": "90000"},
    "record time": {**TIMED, "timestamp.extractor": "Record", "rotate.interval.ms": "60000"},
    "no conditions": {"flush.size": "3", "s3.conditional.writes": "false"},
}


class Crash(BaseException):
    pass


def run(store: MemoryStore, settings: Mapping[str, str], random: Random, hook: Callable[[], None]) -> None:
    """One task, as the worker runs it. Batches, times and a field differ each time that a message is read."""

    def retried(call: Callable[[], object]) -> None:
        for _ in range(10):
            with suppress(TargetUnavailable):
                call()
                return
        raise AssertionError("it does not recover")

    sink = started(store, settings)
    sink.hook, sink.now_s = hook, sink.now_s + random.randrange(1000)
    offsets = {PLACE: 0}
    retried(lambda: offsets.update(sink.open([PLACE])))
    while (start := offsets[PLACE]) < MESSAGES:
        offsets[PLACE] = min(MESSAGES, start + random.randint(1, 4))
        sink.put(
            [
                SinkRecord(
                    topic="logs",
                    partition=0,
                    offset=at,
                    key=None,
                    value={"id": [at, copy], "luck": random.randrange(3)},
                    timestamp=random.randrange(200_000),
                )
                for at, copy in EXPECTED
                if start <= at < offsets[PLACE]
            ]
        )
        sink.now_s += random.randrange(70)
        retried(sink.tick)
    sink.draining = True
    retried(lambda: offsets.update(sink.flush(dict(offsets))))
    assert offsets == {PLACE: MESSAGES}


def at_step(number: int, action: Callable[[], None], reached: list[int]) -> Callable[[], None]:
    steps = itertools.count()

    def hook() -> None:
        if next(steps) == number:
            reached.append(number)
            action()

    return hook


def crash() -> None:
    raise Crash


def fail() -> None:
    raise GenericError("connection reset")


def stored(store: MemoryStore) -> list[tuple[int, ...]]:
    return sorted(tuple(row["id"]) for row in rows(objects(store)))


def check_complete(store: MemoryStore) -> None:
    assert stored(store) == EXPECTED
    assert list(objects(store, "_moldau")) == ["_moldau/topics/lake/logs/0/commit"]


def each_step(trial: Callable[[int, list[int]], None]) -> None:
    """Run `trial` for each step, before and after each request, until it has no such step."""
    for step in itertools.count():
        reached: list[int] = []
        trial(step, reached)
        if not reached:
            assert step > 25
            return


CASES = [
    ("field", 0),
    *(pytest.param(layout, 1, marks=pytest.mark.slow) for layout in LAYOUTS if layout not in ("field", "default")),
    *(pytest.param(layout, seed, marks=pytest.mark.prove) for layout in LAYOUTS for seed in range(2, 6)),
]


@pytest.mark.slow
@pytest.mark.parametrize(("layout", "seed"), CASES)
def test_output_is_complete_after_a_crash_at_each_request_and_in_the_recovery(layout: str, seed: int) -> None:
    def trial(step: int, reached: list[int]) -> None:
        store = MemoryStore()
        random = Random(seed * 1000 + step)
        with suppress(Crash):
            run(store, LAYOUTS[layout], Random(seed), at_step(step, crash, reached))
        visible = objects(store)
        with suppress(Crash):
            run(store, LAYOUTS[layout], random, at_step(random.randrange(25), crash, []))
        run(store, LAYOUTS[layout], random, lambda: None)
        check_complete(store)
        assert visible.items() <= objects(store).items()  # a reader never sees what is taken back

    each_step(trial)


@pytest.mark.parametrize("layout", ["field", pytest.param("no conditions", marks=pytest.mark.slow)])
def test_a_lost_request_or_response_needs_no_restart(layout: str) -> None:
    def trial(step: int, reached: list[int]) -> None:
        store = MemoryStore()
        run(store, LAYOUTS[layout], Random(0), at_step(step, fail, reached))
        check_complete(store)

    each_step(trial)


@pytest.mark.slow
@pytest.mark.parametrize(("layout", "seed"), [case for case in CASES if "no conditions" not in str(case)])
def test_a_task_freezes_at_each_request_and_wakes_while_its_successor_works(layout: str, seed: int) -> None:
    def trial(step: int, reached: list[int]) -> None:
        store = MemoryStore()
        random = Random(seed * 1000 + step)

        def successor() -> None:
            with suppress(Crash):
                run(store, LAYOUTS[layout], random, at_step(random.randrange(90), crash, []))

        with suppress(Fenced):
            run(store, LAYOUTS[layout], Random(seed), at_step(step, successor, reached))
        assert len(set(stored(store))) == len(stored(store))
        run(store, LAYOUTS[layout], random, lambda: None)
        check_complete(store)

    each_step(trial)


def opened(store: MemoryStore, expected: int | None, topic_id: str = "first") -> MemoryS3Sink:
    sink = started(store, {}, topic_id)
    assert sink.open([PLACE]).get(PLACE) == expected
    return sink


def test_a_fenced_task_keeps_the_files_of_a_commit_whose_response_it_lost() -> None:
    store = MemoryStore()
    first, second = opened(store, None), started(store, {})

    def lose_the_commit() -> None:
        if b'"offset":1' in objects(store, "_moldau")["_moldau/topics/lake/logs/0/commit"]:
            fail()

    first.hook = lose_the_commit
    with pytest.raises(TargetUnavailable):
        drain(first, records_of([1]))
    first.hook, second.hook = lambda: None, at_step(5, crash, [])  # just after its claim
    with pytest.raises(Crash):
        second.open([PLACE])
    with pytest.raises(Fenced):
        first.tick()
    opened(store, 1)
    assert rows(objects(store)) == [1]


def test_a_recreated_topic_is_read_from_its_start_and_overwrites_nothing() -> None:
    store = MemoryStore()
    first = opened(store, None)
    drain(first, records_of([1, 2]))
    with pytest.raises(OffsetWentBack, match="created again"):
        first.put(records_of([1]))
    drain(opened(store, 0, "second"), records_of([1, 2]))
    opened(store, 2, "second")
    assert objects(store) == {
        "topics/logs/partition=0/logs+0+0000000000.json": b"1\n2\n",
        "topics/logs/partition=0/logs+0+0000000000-g1.json": b"1\n2\n",
    }


def test_a_topic_that_was_restored_from_remote_storage_keeps_its_offset() -> None:
    store = MemoryStore()
    drain(opened(store, None), records_of([1, 2]))
    restored = started(store, {}, "second")

    def reject(place: object, offset: int) -> None:
        raise LookupError(place, offset)

    restored.require_new_topic = reject
    with pytest.raises(LookupError) as raised:
        restored.open([PLACE])
    assert raised.value.args == (PLACE, 2)
    opened(store, 2)


def test_after_a_reset_identical_files_are_kept_and_others_added() -> None:
    store = MemoryStore()
    for values in ([1, 2], [1, 2], [1, 3]):
        drain(opened(store, None), records_of(values))
        started(store, {}).change_offsets(None)
    assert {key.rpartition("+")[2]: content for key, content in objects(store).items()} == {
        "0000000000.json": b"1\n2\n",
        "0000000000-1.json": b"1\n3\n",
    }


def test_an_altered_offset_holds_for_a_recreated_topic() -> None:
    store = MemoryStore()
    drain(opened(store, None), records_of([1, 2]))
    admin = started(store, {})
    admin.topic_ids = {}
    admin.change_offsets({PLACE: 7})
    opened(store, 7, "second")
    opened(store, 0, "third")


def test_a_stored_commit_record_is_completed() -> None:
    store = MemoryStore()
    record = (
        b'{"version":1,"epoch":3,"token":"9c1f0a4be2d84b7f8a6e5d4c3b2a1908","topic_id":"first","generation":0,'
        b'"offset":5,"altered":false,"objects":[{"name":"3-ab","key":"topics/logs/a.json","size":2}]}'
    )
    for key, content in {"commit": record, "staged/3-ab": b"1\n", "staged/3-cd": b"2\n", "staged/5-ef": b"3\n"}.items():
        store.put(f"_moldau/topics/lake/logs/0/{key}", content)
    opened(store, 5)
    assert objects(store) == {"topics/logs/a.json": b"1\n"}
    assert [key.rpartition("/")[2] for key in objects(store, "_moldau")] == ["commit", "5-ef"]  # a successor's
    store.put("_moldau/topics/lake/logs/0/commit", b'{"version":2}')
    with pytest.raises(StoreRejected, match="newer version"):
        opened(store, None)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        (b'"last_record":[4,"ab"]', LastRecord(4, "ab")),  # as version 0.4 wrote it
        (b'"last_record":[4,"ab"],"last_epoch":7', LastRecord(4, "ab", 7)),
        (b'"last_record":[9,"ab"],"last_epoch":7', LastRecord(4, "", 7)),  # the file ended inside a batch
    ],
)
def test_a_stored_commit_record_identifies_its_last_record(fields: bytes, expected: LastRecord) -> None:
    store = MemoryStore()
    store.put("_moldau/topics/lake/logs/0/commit", b'{"version":1,"offset":5,%b}' % fields)
    assert list(opened(store, 5).stored_records().values()) == [expected]
