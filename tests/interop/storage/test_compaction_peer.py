"""Compaction beside Apache Kafka's: equal logs in, equal logs out, round after round; and Kafka reads what comes out.

The log is Kafka's: all codecs, tombstones, idempotent producers, transactions that were committed and aborted. A copy
of its segments is cleaned by us while Kafka cleans its own; then records, batch headers and segments are compared.
"""

from __future__ import annotations

import random
import re
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import confluent_kafka
import pytest
from confluent_kafka import IsolationLevel, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, OffsetSpec, ResourceType

from moldau.core.base.files import OsFiles
from moldau.core.log.cleaner.batch_filter import LastRecord
from moldau.core.log.cleaner.segment_groups import SourceSegment
from moldau.core.log.recovery.checkpoint_files import decode_offsets
from moldau.core.protocol.batch import RecordBatch, read_batches
from tests.support import peer, requirements
from tests.support.clients.libraries import CODECS
from tests.support.log.cleaning_rig import CleaningRig
from tests.support.scale import amount
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import admin_client, end_offsets, make_topic

# tests/core/log/cleaner has the rules, and Kafka opens a cleaned log in test_stream_removal.py.
pytestmark = pytest.mark.prove

SEGMENT_BYTES = 1 << 20
TOPICS = {
    "created": {},
    "appended": {"message.timestamp.type": "LogAppendTime"},
}
CONFIGS = {
    "cleanup.policy": "compact",
    "segment.bytes": str(SEGMENT_BYTES),
    "min.cleanable.dirty.ratio": "1.0",  # not before the test says so
    "delete.retention.ms": "0",
    "file.delete.delay.ms": "1",
}
ROUNDS = {
    "created": amount("compaction_rounds", test=2, prove=3),
    "appended": 1,
}  # tombstones and markers of one round go in the next


@pytest.fixture(scope="module")
def kafka(tmp_path_factory: pytest.TempPathFactory) -> Iterator[peer.ApacheKafka]:
    requirements.need_peer()
    with peer.ApacheKafka(tmp_path_factory.mktemp("kafka"), {"log.cleaner.backoff.ms": "100"}) as running:
        for topic, configs in TOPICS.items():
            make_topic(running.bootstrap, topic, 1, {**CONFIGS, **configs})
        yield running


def write(bootstrap: str, topic: str, seed: int) -> None:
    """Some of everything, a little more than two segments of it."""
    dice = random.Random(seed)

    def some(producer: confluent_kafka.Producer, count: int, size: int = 1500) -> None:
        for _ in range(count):
            key = b"key-%d" % dice.randrange(40)
            value = None if dice.random() < 0.1 else dice.randbytes(dice.randrange(size))
            producer.produce(topic, value, key=key, headers=[("h", b"1")])
        assert producer.flush(30) == 0

    for codec in CODECS:
        some(client(bootstrap, {"compression.type": codec, "enable.idempotence": dice.random() < 0.5}), 300)
    within = client(bootstrap, {"transactional.id": f"{topic}-{dice.randrange(3)}"})
    within.init_transactions(30)
    for commit in (True, False, True, False):
        within.begin_transaction()
        some(within, 20)
        within.commit_transaction(30) if commit else within.abort_transaction(30)
    other = client(bootstrap, {"transactional.id": f"{topic}-only-aborts-{seed}"})
    other.init_transactions(30)
    other.begin_transaction()
    some(other, 5)
    other.abort_transaction(30)
    wait_until(lambda: is_stable(bootstrap, topic))
    some(client(bootstrap, {}), 400, size=6000)


def is_stable(bootstrap: str, topic: str) -> bool:
    """Whether every transaction has its marker: Kafka answers the client before it writes them."""
    admin = admin_client(bootstrap)
    latest = OffsetSpec.latest()  # type: ignore[no-untyped-call]
    asked = admin.list_offsets({TopicPartition(topic, 0): latest}, isolation_level=IsolationLevel.READ_COMMITTED)
    (answer,) = asked.values()
    return bool(answer.result(30).offset == end_offsets(bootstrap, topic, 1)[0])


def client(bootstrap: str, settings: dict[str, Any]) -> confluent_kafka.Producer:
    return confluent_kafka.Producer(
        {"bootstrap.servers": bootstrap, "batch.num.messages": 7, "linger.ms": 5, **settings}
    )


def set_ratio(bootstrap: str, topic: str, ratio: str) -> None:
    entry = ConfigEntry("min.cleanable.dirty.ratio", ratio, incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource(ResourceType.TOPIC, topic, incremental_configs=[entry])
    admin = admin_client(bootstrap)  # to be kept until the answer is there
    admin.incremental_alter_configs([resource])[resource].result(30)


def logs(directory: Path) -> list[Path]:
    return sorted(directory.glob("*.log"))


def cleaned_to(kafka: peer.ApacheKafka, topic: str) -> int:
    path = kafka.data_dir / "cleaner-offset-checkpoint"
    content = path.read_bytes() if path.exists() else b""
    return decode_offsets(content).get((topic, 0), 0) if content else 0


def batches(paths: list[Path]) -> Iterator[RecordBatch]:
    for path in paths:
        yield from read_batches(path.read_bytes())


def producers(paths: list[Path]) -> dict[int, LastRecord]:
    """What each producer wrote last, markers aside."""
    found: dict[int, LastRecord] = {}
    for batch in batches(paths):
        if batch.producer_id >= 0:
            offset = found[batch.producer_id].offset if batch.producer_id in found else -1
            found[batch.producer_id] = LastRecord(
                offset if batch.is_control else batch.last_offset, batch.producer_epoch
            )
    return found


def copied(kafka: peer.ApacheKafka, topic: str, target: Path) -> tuple[CleaningRig, int]:
    """A rig on a copy of the closed segments, and where the active one begins."""
    source = kafka.data_dir / f"{topic}-0"
    every = logs(source)
    *closed, active = every
    target.mkdir()
    for path in closed:
        for suffix in (".log", ".index", ".timeindex", ".txnindex"):
            if path.with_suffix(suffix).exists():
                shutil.copy(path.with_suffix(suffix), target)
    upto = int(active.stem)
    rig = CleaningRig(OsFiles(), [], str(target), segment_bytes=SEGMENT_BYTES, delete_retention_ms=0)
    rig.template = rig.job(
        upto=upto,
        first_dirty=cleaned_to(kafka, topic),
        producers=producers(every),
        now_ms=time.time_ns() // 1_000_000,
    )
    return rig, upto


def picture(batch: RecordBatch) -> tuple[Any, ...]:
    """A batch without what depends on the moment of cleaning: checksum, base timestamp (the delete horizon)."""
    return (
        batch.base_offset,
        batch.last_offset,
        batch.epoch,
        batch.attributes,
        batch.max_timestamp,
        batch.producer_id,
        batch.producer_epoch,
        batch.base_sequence,
        batch.count,
        list(batch.records()),
    )


@pytest.mark.parametrize("topic", TOPICS)
def test_round_after_round_the_logs_are_the_same(kafka: peer.ApacheKafka, topic: str, tmp_path: Path) -> None:
    markers: list[int] = []
    for number in range(ROUNDS[topic]):
        write(kafka.bootstrap, topic, number)
        rig, upto = copied(kafka, topic, tmp_path / f"round-{number}")
        sizes = {int(path.stem): path for path in logs(Path(rig.directory))}
        before = sum(path.stat().st_size for path in sizes.values())
        segments = [
            SourceSegment(base, path.stat().st_size, path.with_suffix(".index").stat().st_size, 0)
            for base, path in sizes.items()
        ]
        set_ratio(kafka.bootstrap, topic, "0.0")
        wait_until(lambda upto=upto: cleaned_to(kafka, topic) >= upto)  # type: ignore[misc]
        set_ratio(kafka.bootstrap, topic, "1.0")
        done = rig.clean(segments=segments)

        theirs = [path for path in logs(kafka.data_dir / f"{topic}-0") if int(path.stem) < upto]
        ours = logs(Path(rig.directory))
        assert done.end_offset == cleaned_to(kafka, topic) == upto
        assert [picture(batch) for batch in batches(ours)] == [picture(batch) for batch in batches(theirs)]
        assert [path.name for path in ours] == [path.name for path in theirs]
        for mine, other in zip(ours, theirs, strict=True):
            aborted = [path.with_suffix(".txnindex") for path in (mine, other)]
            assert len({path.read_bytes() if path.exists() else b"" for path in aborted}) == 1
        assert done.bytes_after < before
        markers.append(sum(batch.is_control for batch in batches(ours)))
        read_by_kafka(ours)
    assert markers[0] > 0


def read_by_kafka(paths: list[Path]) -> None:
    """Kafka's own tool finds every record, and no fault in the indexes."""
    dump = "org.apache.kafka.tools.DumpLogSegments"
    out = peer.run_tool(dump, "--deep-iteration", "--files", ",".join(map(str, paths)))
    offsets = [int(offset) for offset in re.findall(r"^\| offset: (\d+)", out, re.MULTILINE)]
    assert offsets == [record.offset for batch in batches(paths) for record in batch.records()]
    indexes = [str(path.with_suffix(suffix)) for path in paths for suffix in (".index", ".timeindex")]
    out += peer.run_tool(dump, "--verify-index-only", "--files", ",".join(indexes))
    assert not re.search(r"Found \d|Mismatch|Non-consecutive|Exception|isvalid: false|corrupt", out)
