"""The records of the config and status topics: their formats, and what compaction and late writers may not change."""

from __future__ import annotations

from collections.abc import Iterable
from random import Random

import msgspec
import pytest

from moldau.connect.cluster import config_state as records
from moldau.connect.cluster.config_state import ConfigState, TaskId, TopicRecord
from moldau.connect.cluster.status_state import Status, StatusDetails, StatusState, task_key
from moldau.connect.runtime.tasks import TaskState

NAMES = ("a", "a-1", "commit-a")


def replayed(log: Iterable[tuple[int, TopicRecord]]) -> ConfigState:
    state = ConfigState()
    for offset, (key, value) in log:
        state.replay(offset, key, value)
    return state


def meaning(state: ConfigState) -> object:
    connectors = {
        name: (each.given, each.state, each.shares, [each.may_run(number) for number in range(4)])
        for name, each in state.connectors.items()
    }
    return connectors, state.fencing_counts, state.assignment


def random_change(dice: Random, state: ConfigState) -> list[TopicRecord]:
    name = dice.choice(NAMES)
    text = str(dice.random())
    target = dice.choice([TaskState.RUNNING, TaskState.PAUSED, TaskState.STOPPED])
    if name not in state.connectors:
        return [records.target_record(name, target), records.connector_record(name, {"x": text})]
    division = records.division_records(name, [{"part": f"{text}-{each}"} for each in range(dice.randint(0, 3))])
    fencing = [records.fencing_record(name, state.connectors[name].task_count)]
    others = [
        records.deletion_records(name),
        [records.connector_record(name, {"x": text})],
        [records.target_record(name, target)],
        [records.assignment_record({task: dice.choice("xy") for task in state.tasks()})],
    ]
    return dice.choice([division, division, fencing, fencing, *others])


def test_compaction_changes_nothing_that_runs() -> None:
    for seed in range(150):
        dice = Random(seed)
        state = ConfigState()
        log: list[tuple[int, TopicRecord]] = []
        for _ in range(dice.randint(1, 40)):
            for record in random_change(dice, state):
                state.replay(len(log), *record)
                log.append((len(log), record))
        cleaned = dice.randint(0, len(log))
        last = {key: offset for offset, (key, _) in log[:cleaned]}
        keeps_tombstones = dice.random() < 0.5
        compacted = [
            (offset, (key, value))
            for offset, (key, value) in log
            if offset >= cleaned or (last[key] == offset and (value is not None or keeps_tombstones))
        ]
        assert meaning(replayed(compacted)) == meaning(state), seed


def test_records_in_the_stored_format_replay_to_the_cluster_state() -> None:
    log: list[TopicRecord] = [
        ("target-state-db", b'{"state":"STARTED","state.v2":"STARTED"}'),
        ("connector-db", b'{"properties":{"name":"db","password":"${env:DB}"}}'),
        ("task-db-0", rb'{"properties":{"moldau.share":"{\"tables\":\"a\"}"}}'),
        ("commit-db", b'{"tasks":1}'),
        ("moldau-assignment", b'{"members":{"w":[["db",0]]}}'),
        ("tasks-fencing-db", b'{"task-count":1}'),
        ("restart-connector-db", b'{"include-tasks":false,"only-failed":false,"moldau.task":0}'),
        ("target-state-db", b'{"state":"PAUSED","state.v2":"STOPPED"}'),
    ]
    assert log == [
        records.target_record("db", TaskState.RUNNING),
        records.connector_record("db", {"name": "db", "password": "${env:DB}"}),
        *records.division_records("db", [{"tables": "a"}]),
        records.assignment_record({TaskId("db", 0): "w"}),
        records.fencing_record("db", 1),
        records.restart_record("db", tasks=False, only_failed=False, number=0),
        records.target_record("db", TaskState.STOPPED),
    ]
    may_run = [replayed(enumerate(log[:end])).connectors["db"].may_run(0) for end in range(2, 9)]
    assert may_run == [False, False, False, False, True, True, False]
    stored = replayed(enumerate(log)).connectors["db"]
    assert [stored.must_restart(*asked, has_failed=True) for asked in [(0, 5), (0, 6), (1, 5)]] == [True, False, False]


def test_the_tasks_of_kafka_connect_are_divided_again() -> None:
    log: list[TopicRecord] = [
        ("connector-db", b'{"properties":{"name":"db","unset":null}}'),
        ("task-db-0", b'{"properties":{"task.class":"org.example.Task"}}'),
        ("commit-db", b'{"tasks":1}'),
        ("session-key", b'{"key":"AA==","algorithm":"HmacSHA256","creation-timestamp":1}'),
        ("target-state-db", b'{"state":"PAUSED"}'),
    ]
    stored = replayed(enumerate(log)).connectors["db"]
    assert (stored.given, stored.state, stored.shares) == ({"name": "db"}, TaskState.PAUSED, None)


@pytest.mark.parametrize("value", [b"secret", b"\xff", b"[]", b"{}", b'{"properties":1,"tasks":"x","state":[]}'])
def test_malformed_records_are_skipped(value: bytes, caplog: pytest.LogCaptureFixture) -> None:
    good = [records.connector_record("a", {"x": "1"})]
    keys = ["connector-a", "target-state-a", "task-a-0", "task-a", "commit-a", "tasks-fencing-a", "moldau-assignment"]
    assert meaning(replayed(enumerate([*good, *((key, value) for key in keys)]))) == meaning(replayed(enumerate(good)))
    assert caplog.text.count("malformed") == len(keys)
    assert "secret" not in caplog.text


def test_a_late_status_does_not_hide_the_owners() -> None:
    state = StatusState()
    key = task_key(TaskId("a", 0))
    owners = Status(
        TaskState.RUNNING, trace=None, worker_id="new:8083", generation=9, version=None, moldau=StatusDetails("new")
    )
    late = Status(
        TaskState.FAILED, trace="fenced", worker_id="old:8083", generation=3, version=None, moldau=StatusDetails("old")
    )
    for status in (owners, late):
        state.replay(0, key, msgspec.json.encode(status))
    assert state.written_by(key, "new") == owners
    assert not late.is_held(["new"])
