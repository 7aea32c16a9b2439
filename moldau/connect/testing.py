"""For connector authors: in-memory runners, and contract tests that every source and sink must pass.

    class TestLines(SourceContract):
        connector = Lines

        @pytest.fixture(autouse=True)
        def _file(self, tmp_path: Path) -> None:
            self.path = tmp_path / "lines"
            self.path.touch()

        def settings(self) -> dict[str, str]:
            return {"file": str(self.path), "topic": "lines"}

        def grow(self, numbers: range) -> None:
            with self.path.open("a") as file:
                file.writelines(f"{number}\\n" for number in numbers)

        def number(self, record: SourceRecord) -> int:
            return int(record.value)

Nothing here needs a cluster, or pytest itself.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec

from moldau.connect.batching import BatchingSink
from moldau.connect.connector import BadRecords, Connector, SinkConnector, SourceConnector
from moldau.connect.records import Position, Positions, SinkRecord, SourceRecord, TopicPartition
from moldau.connect.settings import BadSettings, declared


class MemoryTopics:
    """Runs sources and keeps their `records`, and the `positions` from which the next run resumes."""

    def __init__(self) -> None:
        self.records: list[SourceRecord] = []
        self.positions = Positions()

    def run(self, source: SourceConnector, *, batches: int | None = None, wait_s: float = 0.0) -> int:
        """Run `source` until it is idle or `batches` are stored, and return the number stored.

        Reaching `batches` simulates a crash: the source has read one more batch, which is not stored.
        """
        stored = 0
        try:
            source.start(_copy(self.positions))
            while (batch := source.poll(wait_s)) is not None:
                if stored == batches:
                    break
                self.records += batch.records
                self.positions.set(batch.partition, batch.position)
                stored += 1
                source.committed(_copy(self.positions))
        finally:
            source.stop()
        return stored


class MemoryGroup:
    """Runs sinks over `records`, and keeps the offsets that they commit."""

    def __init__(self, records: Iterable[SinkRecord] = ()) -> None:
        self.records = list(records)
        self.committed: dict[TopicPartition, int] = {}
        self.refused: list[SinkRecord] = []

    def run(self, sink: SinkConnector, *, batch: int = 10, batches: int | None = None) -> None:
        """Run `sink` to the end of the records. Reaching `batches` simulates a crash before `flush`."""
        partitions = sorted({TopicPartition(each.topic, each.partition) for each in self.records})
        try:
            sink.start()
            positions = dict.fromkeys(partitions, 0) | self.committed | dict(sink.open(partitions))
            rest = [
                each for each in self.records if each.offset >= positions[TopicPartition(each.topic, each.partition)]
            ]
            for number, start in enumerate(range(0, len(rest), batch)):
                if number == batches:
                    return
                self._put(sink, rest[start : start + batch])
                for each in rest[start : start + batch]:
                    positions[TopicPartition(each.topic, each.partition)] = each.offset + 1
            if isinstance(sink, BatchingSink):
                sink.draining = True
            durable = sink.flush(dict(positions))
            if any(offset > positions[place] for place, offset in durable.items()):
                raise AssertionError(f"flush returned {durable}, which is more than was put: {positions}")
            self.committed |= durable
            sink.close(partitions)
        finally:
            sink.stop()

    def _put(self, sink: SinkConnector, records: Sequence[SinkRecord]) -> None:
        try:
            self._put_all(sink, records)
        except BadRecords as bad:
            self.refused += [records[index] for index in bad.reasons]
            self._put_all(sink, [record for index, record in enumerate(records) if index not in bad.reasons])
        if isinstance(sink, BatchingSink):
            sink.tick()

    def _put_all(self, sink: SinkConnector, records: Sequence[SinkRecord]) -> None:
        if isinstance(sink, BatchingSink):
            sink.reject = lambda index, _why: self.refused.append(records[index])
        sink.begin_put(records)()


class _Contract(ABC):
    @abstractmethod
    def settings(self) -> Mapping[str, str]:
        """Valid settings. Called repeatedly, and must always name the same source or target."""

    def _refused(self, connector: type[Connector], settings: Mapping[str, str]) -> Mapping[str, str]:
        try:
            connector("contract", settings)
        except BadSettings as error:
            return error.problems
        return {}

    def _check_settings(self, connector: type[Connector]) -> None:
        assert not [each.name for each in declared(connector).values() if not each.doc], "settings without a doc"
        assert list(self._refused(connector, {**self.settings(), "no.such.setting": "1"})) == ["no.such.setting"]
        for name in [each.name for each in declared(connector).values() if each.required]:
            without = {key: value for key, value in self.settings().items() if key != name}
            assert name in self._refused(connector, without), f"{name} is required, but nothing says that it is missing"


class SourceContract(_Contract):
    """Subclass it as a test class. The source is empty when a test begins."""

    connector: type[SourceConnector]
    wait_s = 0.0  # how long the source may need to notice something new

    @abstractmethod
    def grow(self, numbers: range) -> None:
        """Add something to the source for each number, which becomes one record."""

    @abstractmethod
    def number(self, record: SourceRecord) -> int:
        """The number from which `record` came."""

    def _make(self) -> SourceConnector:
        return self.connector("contract", self.settings())

    def _numbers(self, topics: MemoryTopics) -> list[int]:
        return [self.number(record) for record in topics.records]

    def test_settings_are_declared_and_checked(self) -> None:
        self._check_settings(self.connector)

    def test_everything_is_read_once(self) -> None:
        self.grow(range(100))
        topics = MemoryTopics()
        topics.run(self._make(), wait_s=self.wait_s)
        assert self._numbers(topics) == list(range(100))

    def test_a_new_start_goes_on_where_the_last_one_ended(self) -> None:
        topics = MemoryTopics()
        for start in range(0, 50, 10):
            self.grow(range(start, start + 10))
            topics.run(self._make(), wait_s=self.wait_s)
        assert self._numbers(topics) == list(range(50))
        assert topics.run(self._make(), wait_s=self.wait_s) == 0 or self._numbers(topics) == list(range(50))

    def test_what_was_read_but_not_stored_is_read_again(self) -> None:
        topics = MemoryTopics()
        for start in range(0, 50, 10):
            self.grow(range(start, start + 10))
            topics.run(self._make(), batches=start // 10 % 2, wait_s=self.wait_s)
        topics.run(self._make(), wait_s=self.wait_s)
        assert self._numbers(topics) == list(range(50))

    def test_it_reads_on_while_it_runs(self) -> None:
        source = self._make()
        numbers: list[int] = []
        try:
            source.start(Positions())
            for start in range(0, 30, 10):
                self.grow(range(start, start + 10))
                while (batch := source.poll(self.wait_s)) is not None:
                    numbers += [self.number(record) for record in batch.records]
        finally:
            source.stop()
        assert numbers == list(range(30))

    def test_stopping_what_was_never_started(self) -> None:
        self._make().stop()


class SinkContract(_Contract):
    """Subclass it as a test class. The target is empty when a test begins."""

    connector: type[SinkConnector]
    exactly_once = False  # True for a sink that keeps its offsets with its data

    @abstractmethod
    def stored(self) -> Collection[int]:
        """The numbers of the records in the target, including duplicates."""

    def record(self, number: int) -> SinkRecord:
        """A record with `number` in it, which is its offset too."""
        return SinkRecord(
            "contract", 0, number, str(number), {"id": number, "name": f"name {number}"}, timestamp=number
        )

    def _make(self) -> SinkConnector:
        return self.connector("contract", self.settings())

    def _group(self, number: int) -> MemoryGroup:
        return MemoryGroup(map(self.record, range(number)))

    def test_settings_are_declared_and_checked(self) -> None:
        self._check_settings(self.connector)

    def test_everything_is_written_once(self) -> None:
        self._group(100).run(self._make())
        assert sorted(self.stored()) == list(range(100))

    def test_a_new_start_goes_on_where_the_last_one_ended(self) -> None:
        group = self._group(0)
        for start in range(0, 50, 10):
            group.records += map(self.record, range(start, start + 10))
            group.run(self._make())
        assert sorted(self.stored()) == list(range(50))

    def test_nothing_is_lost_when_it_is_killed(self) -> None:
        group = self._group(50)
        for batches in (1, 2, 0):
            group.run(self._make(), batches=batches)
        group.run(self._make())
        found = Counter(self.stored())
        assert sorted(found) == list(range(50))
        assert not self.exactly_once or set(found.values()) == {1}

    def test_an_empty_batch_changes_nothing(self) -> None:
        sink = self._make()
        try:
            sink.start()
            sink.open([TopicPartition("contract", 0)])
            sink.put([])
            sink.flush({TopicPartition("contract", 0): 0})
        finally:
            sink.stop()
        assert not self.stored()

    def test_stopping_what_was_never_started(self) -> None:
        self._make().stop()


def _copy(positions: Positions) -> Positions:
    """A JSON round trip, as through the offsets topic."""
    pairs: list[tuple[dict[str, str | int | float | bool | None], Position]]
    pairs = msgspec.json.decode(
        msgspec.json.encode([(dict(part), dict(place)) for part, place in positions]), type=list
    )
    return Positions((part, place) for part, place in pairs)
