"""DescribeLogDirs on the wire."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.describe_log_dirs import (
    DescribableLogDirTopic,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
)
from tests.core.server.handlers.conftest import Held
from tests.support.brokers.in_process import InProcessBroker
from tests.support.log.log_batches import make_batch
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_name, new_topic, produce

Sizes = dict[tuple[str, int], int]


def ask(wire: Wire, topics: dict[str, list[int]] | None, version: int = 5) -> DescribeLogDirsResult:
    asked = None if topics is None else [DescribableLogDirTopic(*each) for each in topics.items()]
    answer = wire.call(DescribeLogDirsRequest(asked), DescribeLogDirsResponse, version)
    assert answer.error_code == 0
    (directory,) = answer.results
    return directory


def sizes(directory: DescribeLogDirsResult) -> Sizes:
    told = [(topic.name, part) for topic in directory.topics for part in topic.partitions]
    assert all((part.offset_lag, part.is_future_key) == (0, False) for _, part in told)
    assert len({topic.name for topic in directory.topics}) == len(directory.topics)
    return {(name, part.partition_index): part.partition_size for name, part in told}


@pytest.mark.parametrize("version", range(1, 6))
def test_the_sizes_of_all_partitions_are_reported(wire: Wire, version: int) -> None:
    topic = new_topic(wire, 2)
    batch = make_batch([b"v"])
    assert produce(wire, topic, batch).error_code == 0
    directory = ask(wire, None, version)
    assert (directory.error_code, directory.is_cordoned) == (0, False)
    assert Path(directory.log_dir).is_absolute()
    told = sizes(directory)
    assert (told[topic.name, 0], told[topic.name, 1]) == (len(batch), 0)
    assert not any(name == "__cluster_metadata" for name, _ in told)
    if version < 4:
        assert (directory.total_bytes, directory.usable_bytes) == (-1, -1)
    else:
        assert directory.total_bytes >= directory.usable_bytes > 0


def test_only_the_requested_partitions_are_reported(wire: Wire) -> None:
    topic = new_topic(wire, 3)
    told = sizes(ask(wire, {topic.name: [0, 2, 2, 9], new_name(): [0], "__cluster_metadata": [0]}))
    assert told == {(topic.name, 0): 0, (topic.name, 2): 0}
    assert sizes(ask(wire, {})) == {}
    assert sizes(ask(wire, {topic.name: []})) == {}


def test_a_failed_directory_reports_a_storage_error(held: Held) -> None:
    failing = held.broker.on_loop(lambda: held.broker.broker.directories.opened[0])
    failing.offline = True
    try:
        told = ask(held.wire, None)
        assert (told.error_code, told.topics, told.total_bytes) == (ErrorCode.KAFKA_STORAGE_ERROR, [], -1)
        assert told.log_dir == failing.path
    finally:
        failing.offline = False


def test_each_directory_reports_its_own_partitions(tmp_path: Path) -> None:
    paths = [tmp_path / "one", tmp_path / "two"]
    with InProcessBroker(tmp_path, {"log.dirs": ",".join(map(str, paths))}) as broker, broker.connect() as wire:
        topic = new_topic(wire, 4)
        answer = wire.call(DescribeLogDirsRequest(None), DescribeLogDirsResponse, 5)
        assert [result.log_dir for result in answer.results] == list(map(str, paths))
        told = [sizes(result) for result in answer.results]
        assert [len(each) for each in told] == [2, 2]
        assert told[0].keys() | told[1].keys() == {(topic.name, index) for index in range(4)}
