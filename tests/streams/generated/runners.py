"""Runs a generated program in `TestDriver`, or with a worker against a broker."""

from __future__ import annotations

import json
import tempfile
from collections import Counter
from contextlib import ExitStack, suppress
from datetime import timedelta
from pathlib import Path
from random import Random
from typing import Any, NamedTuple, Protocol

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from moldau.client.config import Connection
from moldau.streams import App
from moldau.streams.dsl.time_rules import REBUILD_WINDOWS
from moldau.streams.editing.decision import OnEdit
from moldau.streams.editing.errors import HistoryMissing
from moldau.streams.errors import StateMismatch
from moldau.streams.runtime.edits.edit_guard import EditPolicy
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.streams.editing.interruptions import diff, expired, rebuild_beside
from tests.streams.generated.definitions import DICE
from tests.streams.generated.edits import Edit, Outcome
from tests.streams.generated.operators import CAPTURED_TOPIC, STREAM_TOPICS, TABLE_TOPICS
from tests.streams.generated.programs import Program
from tests.streams.generated.scenarios import END_MS, START_MS, Event, Record, Scenario
from tests.support.separate_tasks import SeparateTasksDriver
from tests.support.wire.topic_admin import make_topic


class Result(NamedTuple):
    key: int | None
    time: int
    value: dict[str, Any] | None
    headers: dict[str, bytes | None]


class Runner(Protocol):
    def send(self, record: Record) -> None: ...

    def apply(self, event: Event) -> None: ...

    def deploy(self, edit: Edit) -> Outcome:
        """Replace the program if that promises exact results, and process the pending records."""

    def read(self, topic: str) -> list[Result]:
        """The records of a topic since the last call, each key's in order."""


class _Interrupted(Exception):
    pass


class _LaggingDriver(SeparateTasksDriver):
    """As on a cluster, a commit need not include all pending records."""

    random: Random | None = None
    _visits_left = -1

    def commit_partly(self) -> None:
        commits = 1 if self.random is None else self.random.randint(1, 3)
        self._visits_left = commits * len(self._inputs)
        with suppress(_Interrupted):
            self.run()
        self._visits_left = -1

    def _read_global_tables(self) -> None:
        """`run` calls this once for each topic in each commit."""
        if self._visits_left == 0:
            raise _Interrupted
        self._visits_left -= 1
        super()._read_global_tables()

    def _start(self) -> None:
        self.is_separate = self.random is not None and self.random.random() < 0.5
        super()._start()

    def _feed(self, topic: str, pending: Any) -> None:
        for partition, records in list(pending.items()):
            if self.random is not None and self.random.random() < 0.3:
                pending[partition] = records[: self.random.choice([0, 0, len(records) // 2])]
        if pending := {partition: records for partition, records in pending.items() if records}:
            super()._feed(topic, pending)


class DriverRunner:
    def __init__(self, scenario: Scenario, directory: Path) -> None:
        DICE.seed(0)
        self._directory = directory
        self._partitions = scenario.partitions
        self._rebuild_windows = scenario.rebuild_windows
        self._retention = ExitStack()
        self._prefers_keeping = scenario.prefers_keeping
        self._reads_extra = any(step.read for program in scenario.programs for step in program.used_steps)
        self._driver = _LaggingDriver(
            self._app_of(scenario.program),
            partitions=scenario.partitions,
            now_ms=START_MS + END_MS,
            strict_clock=True,
            **({"memory_bytes": 0} if scenario.spills else {}),
        )
        self._driver.random = None if scenario.lag_seed is None else Random(scenario.lag_seed)

    def send(self, record: Record) -> None:
        partition = record.key % self._partitions
        for key, value in encoded_records(record):
            self._driver.put(record.topic, value, key=key, at=START_MS + record.time, partition=partition)

    def apply(self, event: Event) -> None:
        match event:
            case Event.COMMIT:
                self._driver.run()
            case Event.PARTIAL_COMMIT:
                self._driver.commit_partly()
            case Event.RESTART:
                self._driver.restart()
            case Event.SNAPSHOT:
                self._driver.save()
            case Event.IDLE:
                self._driver.advance(timedelta(minutes=1))

    def expire(self, time: int, topics: set[str]) -> None:
        self._retention.enter_context(expired(START_MS + time, topics))

    def deploy(self, edit: Edit) -> Outcome:
        outcome = self._try_options(edit)
        if outcome in (Outcome.STOPPED, Outcome.DECLINED):
            self._driver.restart(self._app_of(edit.old))
        self._driver.run()
        return outcome

    def read(self, topic: str) -> list[Result]:
        return [decoded_result(each.key, each.timestamp, each.value, each.headers) for each in self._driver.read(topic)]

    def rebuild_beside(self, program: Program, checkpoints: int | None) -> None:
        with suppress(StateMismatch):  # `deploy` reports it
            rebuild_beside(self._driver, self._app_of(program), checkpoints)

    def close(self) -> None:
        self._retention.close()
        self._driver.close()

    def _app_of(self, program: Program) -> App:
        app = load_app(program.text, self._directory)
        app.settings[REBUILD_WINDOWS] = self._rebuild_windows
        return app

    def _try_options(self, edit: Edit) -> Outcome:
        """Try the options that must be exact, and those that the diff rules out. Each must do what the diff says."""
        app = self._app_of(edit.new)
        notes = " ".join(diff(self._driver, app).notes)

        def starts(is_promised: bool, is_exact: bool, **option: bool) -> bool:
            if is_promised and not is_exact:
                return False
            try:
                self._driver.restart(app, **option)
            except StateMismatch as error:
                if is_promised:
                    raise AssertionError(f"it stops with {option}: {error}\nbut the diff says: {notes}") from error
                return False
            assert is_promised, f"it starts with {option}, but the diff says: {notes}"
            return True

        needs_option = "does not start" in notes
        can_rebuild = "rebuild is not possible" not in notes
        if starts(not needs_option, not edit.may_apply_from_now):
            return Outcome.STARTED
        loses_values = self._reads_extra and "get the default" in notes
        keeps = edit.may_keep_state and not loses_values and (self._prefers_keeping or not can_rebuild)
        if needs_option and starts("You can start it with" in notes, keeps, keep_state=True):
            return Outcome.KEPT
        is_partial = "has lost its old row versions" in notes or ("not rebuilt" in notes and edit.may_apply_from_now)
        if starts(can_rebuild, not is_partial, rebuild=True):
            return Outcome.REBUILT
        return Outcome.DECLINED if can_rebuild else Outcome.STOPPED


class BrokerRunner:
    """Input topics have different numbers of partitions, up to that of the scenario."""

    def __init__(self, scenario: Scenario, directory: Path, address: str) -> None:
        self._directory = directory
        self._address = address
        self._settings = {"state.dir": str(directory / "state"), REBUILD_WINDOWS: scenario.rebuild_windows}
        self._program = scenario.program
        outputs = [topic for program in scenario.programs for topic in program.topics]
        topics = dict.fromkeys([*STREAM_TOPICS, *TABLE_TOPICS, *outputs])
        self._partitions = {
            topic: scenario.partitions - index % scenario.partitions for index, topic in enumerate(topics)
        }
        for topic, partitions in self._partitions.items():
            make_topic(address, topic, partitions)
        self._pending: list[Record] = []
        self._offsets = Counter[tuple[str, int]]()

    def send(self, record: Record) -> None:
        self._pending.append(record)

    def apply(self, event: Event) -> None:
        assert event is Event.COMMIT
        self._run(OnEdit.STOP)

    def deploy(self, edit: Edit) -> Outcome:
        self._program = edit.new
        try:
            self._run(OnEdit.REBUILD)
        except HistoryMissing:
            self._program = edit.old
            self._run(OnEdit.STOP)
            return Outcome.STOPPED
        return Outcome.REBUILT

    def read(self, topic: str) -> list[Result]:
        settings = {
            "group.id": "test",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 10,
        }
        consumer = Consumer({"bootstrap.servers": self._address, "isolation.level": "read_committed", **settings})
        results = []
        unread = set(range(self._partitions[topic]))
        try:
            consumer.assign([TopicPartition(topic, partition, self._offsets[topic, partition]) for partition in unread])
            while unread:
                message = consumer.poll(60)
                assert message is not None, f"{topic} has no end"
                if message.error():
                    assert message.error().code() == KafkaError._PARTITION_EOF
                    unread.discard(message.partition())
                else:
                    self._offsets[topic, message.partition()] = message.offset() + 1
                    time = message.timestamp()[1]
                    results.append(decoded_result(message.key(), time, message.value(), message.headers() or ()))
        finally:
            consumer.close()
        return results

    def _run(self, on_edit: OnEdit) -> None:
        producer = Producer({"bootstrap.servers": self._address, "enable.idempotence": True})
        for record in self._pending:
            partition = record.key % self._partitions[record.topic]
            for key, value in encoded_records(record):
                producer.produce(record.topic, value, key, partition, timestamp=START_MS + record.time)
        assert producer.flush(60) == 0
        self._pending.clear()
        connection = Connection.build(self._address, "", overrides=self._settings)
        plan = load_app(self._program.text, self._directory).plan()
        StreamWorker(plan, connection, ShutdownFlag(), once=True, edits=EditPolicy(on_edit)).run()


def load_app(text: str, directory: Path) -> App:
    path = Path(tempfile.mkdtemp(dir=directory), "program.py")
    path.write_text(text)  # fingerprints read the source
    names: dict[str, Any] = {"__name__": path.stem, "__file__": str(path)}
    exec(compile(text, path, "exec", dont_inherit=True), names)
    return names["app"]


def encoded_records(record: Record) -> list[tuple[bytes, bytes | None]]:
    key: object = record.key
    row = None if record.value is None else record.value | {"extra": True}
    values = [row]
    if record.topic == CAPTURED_TOPIC:
        key = {"id": record.key}
        envelope = {"before": None, "after": None, "source": {"table": record.topic}, "ts_ms": START_MS + record.time}
        if row is None:
            values = [envelope | {"op": "d", "before": key}, *[None] * (record.key % 2)]  # tombstones are optional
        else:
            values = [envelope | {"op": "u" if record.time else "r", "after": {"id": record.key, **row}}]
    return [(json.dumps(key).encode(), None if value is None else json.dumps(value).encode()) for value in values]


def decoded_result(key: bytes | None, timestamp: int, value: bytes | None, headers: Any = ()) -> Result:
    fields = None if value is None else json.loads(value)
    if fields is not None and "w" in fields:  # of a `RenamedRow`
        fields["v"] = fields["w"]
    group = None if key is None else json.loads(key)
    if isinstance(group, list):  # The key includes the window, which the timestamp also identifies.
        group, _ = group
    return Result(group, timestamp - START_MS, fields, dict(headers))
