"""Several log directories: one is lost and comes back, partitions move, and some get nothing new."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopic,
)
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from moldau.core.protocol.messages.describe_log_dirs import (
    DescribableLogDirTopic,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
)
from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from tests.support import peer, requirements
from tests.support.brokers.broker_under_test import chosen_on_thread
from tests.support.brokers.process import BrokerProcess
from tests.support.log.log_batches import make_batch
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Place, Topic, fetch, fetch_partition, new_name, new_topic, produce

PARTITIONS = 4


def with_two_directories(directory: Path) -> BrokerProcess:
    """Return the broker under test, not yet started."""
    settings = {"log.dirs": f"{directory}/a,{directory}/b", "metadata.log.dir": f"{directory}/data"}
    return chosen_on_thread(directory, settings)


def answers(wire: Wire, topic: Topic) -> list[tuple[object, ...]]:
    """What is said of each partition: Metadata, a fetch, the earliest offset."""
    (found,) = wire.call(MetadataRequest([MetadataRequestTopic(name=topic.name)]), MetadataResponse, 12).topics
    said = {part.partition_index: (part.error_code, part.leader_id, part.offline_replicas) for part in found.partitions}
    rows: list[tuple[object, ...]] = []
    for index in range(PARTITIONS):
        (read,) = fetch(wire, topic, fetch_partition(index))
        asked = ListOffsetsRequest(-1, 0, [ListOffsetsTopic(topic.name, [ListOffsetsPartition(index, -1, -2)])])
        (offset,) = wire.call(asked, ListOffsetsResponse, 7).topics[0].partitions
        rows.append((*said[index], read.error_code, offset.error_code))
    return rows


def test_partitions_of_a_lost_directory_are_offline_until_it_is_back(tmp_path: Path) -> None:
    broker = with_two_directories(tmp_path)
    online = (0, 1, [], 0, 0)
    nobody = ErrorCode.NOT_LEADER_OR_FOLLOWER
    offline = (ErrorCode.LEADER_NOT_AVAILABLE, -1, [1], nobody, nobody)
    try:
        broker.start()
        with Wire(broker.host, broker.port) as wire:
            topic = new_topic(wire, PARTITIONS)
            for index in range(PARTITIONS):
                assert produce(wire, Place(topic, index), make_batch([b"before"])).error_code == 0
            assert answers(wire, topic) == [online] * PARTITIONS
        in_b = [index for index in range(PARTITIONS) if (tmp_path / "b" / f"{topic.name}-{index}").is_dir()]
        assert len(in_b) == PARTITIONS // 2
        broker.stop()

        (tmp_path / "b").rename(tmp_path / "elsewhere")
        (tmp_path / "b").write_text("not a directory")
        broker.start()
        with Wire(broker.host, broker.port) as wire:
            assert answers(wire, topic) == [offline if index in in_b else online for index in range(PARTITIONS)]
            for index in range(PARTITIONS):
                code = produce(wire, Place(topic, index), make_batch([b"meanwhile"])).error_code
                assert code == (nobody if index in in_b else 0)
            more = new_topic(wire, 2)
            assert produce(wire, Place(more, 1), make_batch([b"in what is left"])).error_code == 0
        broker.stop()

        (tmp_path / "b").unlink()
        (tmp_path / "elsewhere").rename(tmp_path / "b")
        broker.start()
        with Wire(broker.host, broker.port) as wire:
            assert answers(wire, topic) == [online] * PARTITIONS
            for index in range(PARTITIONS):
                made = produce(wire, Place(topic, index), make_batch([b"after"]))
                assert made.base_offset == (1 if index in in_b else 2)
        broker.stop()
    finally:
        if broker.running:
            broker.kill()


def test_a_directory_that_goes_away_takes_its_partitions_offline_and_no_others(tmp_path: Path) -> None:
    broker = with_two_directories(tmp_path)
    storage = ErrorCode.KAFKA_STORAGE_ERROR
    online = (0, 1, [], 0, 0)
    offline = (ErrorCode.LEADER_NOT_AVAILABLE, -1, [1], storage, storage)
    with broker, Wire(broker.host, broker.port) as wire:
        topic = new_topic(wire, PARTITIONS, segment_bytes=str(1 << 20))
        large = make_batch([b"x" * 400_000])
        for index in range(PARTITIONS):
            assert produce(wire, Place(topic, index), large).error_code == 0
        in_b = [index for index in range(PARTITIONS) if (tmp_path / "b" / f"{topic.name}-{index}").is_dir()]
        (tmp_path / "b").rename(tmp_path / "gone")  # in one step, because the broker may be creating a file in it
        # What is open stays writable; the next segment cannot be made.
        codes = [produce(wire, Place(topic, in_b[0]), large).error_code for _ in range(3)]
        assert codes[-1] == storage
        expected = [offline if index in in_b else online for index in range(PARTITIONS)]
        # The metadata is updated a little later.
        wait_until(lambda: answers(wire, topic) == expected, state=lambda: answers(wire, topic))
        for index in range(PARTITIONS):
            assert produce(wire, Place(topic, index), large).error_code == (storage if index in in_b else 0)
        broker.kill()  # Apache Kafka takes its time to stop without a directory


def directories(wire: Wire, topic: Topic) -> dict[str, list[tuple[int, bool]]]:
    """By directory's name: the topic's partitions in it, and whether they are on their way there."""
    asked = [DescribableLogDirTopic(topic.name, list(range(PARTITIONS)))]
    answer = wire.call(DescribeLogDirsRequest(asked), DescribeLogDirsResponse, 5)
    return {
        Path(each.log_dir).name: sorted(
            (part.partition_index, part.is_future_key) for found in each.topics for part in found.partitions
        )
        for each in answer.results
    }


def move(wire: Wire, topic: Topic, path: Path, *indexes: int) -> list[int]:
    asked = [AlterReplicaLogDir(str(path), [AlterReplicaLogDirTopic(topic.name, list(indexes))])]
    answer = wire.call(AlterReplicaLogDirsRequest(asked), AlterReplicaLogDirsResponse, 2)
    return [part.error_code for found in answer.results for part in found.partitions]


def cordon(wire: Wire, paths: str) -> int:
    change = AlterConfigsResource(4, "1", [AlterableConfig("cordoned.log.dirs", 0, paths)])
    answer = wire.call(IncrementalAlterConfigsRequest([change]), IncrementalAlterConfigsResponse, 1)
    code: int = answer.responses[0].error_code
    return code


def test_partitions_move_between_directories_while_they_are_written_and_read(tmp_path: Path) -> None:
    broker = with_two_directories(tmp_path)
    everywhere = [(index, False) for index in range(PARTITIONS)]
    try:
        broker.start()
        with Wire(broker.host, broker.port) as wire, Wire(broker.host, broker.port) as reader:
            topic = new_topic(wire, PARTITIONS)
            sent = 0

            def write_and_read() -> None:
                nonlocal sent
                for index in range(PARTITIONS):
                    made = produce(wire, Place(topic, index), make_batch([b"%d" % sent * 20_000]))
                    assert (made.error_code, made.base_offset) == (0, sent)
                    (read,) = fetch(reader, topic, fetch_partition(index, max(0, sent - 1)))
                    assert read.error_code == 0
                    assert read.records
                sent += 1

            for _ in range(20):
                write_and_read()
            for to in ("a", "b"):
                assert move(wire, topic, tmp_path / to, *range(PARTITIONS)) == [0] * PARTITIONS

                def arrived(to: str = to) -> bool:
                    write_and_read()
                    return directories(wire, topic)[to] == everywhere

                wait_until(arrived, f"all are in {to}")

            assert cordon(wire, str(tmp_path / "b")) == 0
            assert cordon(wire, "/nowhere") == 42
            wait_until(lambda: move(wire, topic, tmp_path / "b", 0) == [39], "b is cordoned")
            new = new_topic(wire, PARTITIONS)
            wait_until(lambda: directories(wire, new)["a"] == everywhere, "the new topic is there")
        broker.stop()
        broker.start()
        with Wire(broker.host, broker.port) as wire:
            wait_until(lambda: directories(wire, topic)["b"] == everywhere, "they stay where they are")
            for index in range(PARTITIONS):
                assert produce(wire, Place(topic, index), make_batch([b"after"])).base_offset == sent
            assert cordon(wire, "*") == 0
            wait_until(lambda: refused(wire) == ErrorCode.INVALID_REPLICATION_FACTOR, "nothing new is taken")
        broker.stop()
    finally:
        if broker.running:
            broker.kill()


def refused(wire: Wire) -> int:
    """What is said to a new topic, which is only to be validated."""
    request = CreateTopicsRequest([CreatableTopic(new_name(), 1, 1)], 30_000, validate_only=True)
    code: int = wire.call(request, CreateTopicsResponse, 7).topics[0].error_code
    return code


@pytest.mark.external
def test_kafkas_tool_moves_a_partition(tmp_path: Path) -> None:
    """kafka-reassign-partitions.sh with log directories in its plan, unchanged."""
    requirements.need_peer()
    broker = with_two_directories(tmp_path)
    plan = tmp_path / "plan.json"

    def tool(verb: str) -> str:
        command = ("--bootstrap-server", broker.bootstrap, "--reassignment-json-file", str(plan), verb)
        return peer.run_tool("org.apache.kafka.tools.reassign.ReassignPartitionsCommand", *command)

    try:
        broker.start()
        with Wire(broker.host, broker.port) as wire:
            topic = new_topic(wire, 1)
            assert produce(wire, Place(topic, 0), make_batch([b"x" * 1000])).error_code == 0
            to = "b" if directories(wire, topic)["a"] else "a"
            row = {"topic": topic.name, "partition": 0, "replicas": [1], "log_dirs": [str(tmp_path / to)]}
            plan.write_text(json.dumps({"version": 1, "partitions": [row]}))
            said = tool("--execute")
            assert f"Successfully started moving log directory to {tmp_path / to} for replica {topic.name}-0" in said, (
                said
            )
            wait_until(lambda: directories(wire, topic)[to] == [(0, False)], "it is there")
            said = tool("--verify")
            assert f"Reassignment of replica {topic.name}-0-1 completed successfully." in said, said
        broker.stop()
    finally:
        if broker.running:
            broker.kill()
