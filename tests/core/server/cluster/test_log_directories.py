"""Several log directories: where partitions go, and what is left when one of them is."""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path
from typing import Any

import pytest

from moldau.core.base.errors import ConfigError, ErrorCode, StorageError
from moldau.core.base.files import OsFiles
from moldau.core.config.node_config import parse_node_config
from moldau.core.metadata.image.metadata_image import UNASSIGNED_DIRECTORY, PartitionImage
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse, DeleteTopicState
from moldau.core.protocol.messages.elect_leaders import ElectLeadersRequest, ElectLeadersResponse
from moldau.core.protocol.messages.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponsePartition,
)
from moldau.core.server.cluster.log_directories import log_dir_paths
from tests.support.brokers.in_process import InProcessBroker
from tests.support.log.log_batches import make_batch
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Place, Topic, fetch, fetch_partition, new_topic, produce

BATCH = make_batch()
LOST = ErrorCode.KAFKA_STORAGE_ERROR


class BrokenFiles(OsFiles):
    """A disk on which nothing below `broken` can be listed, nor below `unsynced` synced."""

    broken: Path | None = None
    unsynced: Path | None = None

    def sync_data(self, handle: int) -> None:
        self._check_sync(handle)
        super().sync_data(handle)

    def sync_filesystem(self, handle: int) -> None:
        self._check_sync(handle)
        super().sync_filesystem(handle)

    def _check_sync(self, handle: int) -> None:
        if self.unsynced is not None and os.readlink(f"/proc/self/fd/{handle}").startswith(str(self.unsynced)):
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    def list(self, path: str) -> list[str]:
        if self.broken is not None and path.startswith(str(self.broken)):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return super().list(path)


def settings(tmp_path: Path, names: str = "abc", **more: str) -> dict[str, str]:
    return {"log.dirs": ",".join(str(tmp_path / name) for name in names), **more}


def run(tmp_path: Path, names: str = "abc", files: OsFiles | None = None, **more: str) -> InProcessBroker:
    return InProcessBroker(tmp_path, {**settings(tmp_path, names), **more}, files=files)


def partitions(broker: InProcessBroker, topic: Topic) -> list[PartitionImage]:
    return list(broker.broker.controller.image.topics_by_name[topic.name].partitions)


def homes(broker: InProcessBroker, topic: Topic, count: int) -> list[str]:
    found = [broker.broker.directories.directory_of(topic.name, index) for index in range(count)]
    return [Path(home.path).name for home in found if home is not None]


def described(wire: Wire, topic: Topic) -> list[MetadataResponsePartition]:
    (answer,) = wire.call(MetadataRequest([MetadataRequestTopic(name=topic.name)]), MetadataResponse, 12).topics
    return sorted(answer.partitions, key=lambda part: part.partition_index)


def test_partitions_go_where_the_fewest_are_and_the_metadata_says_so(tmp_path: Path) -> None:
    with run(tmp_path) as broker, broker.connect() as wire:
        topic = new_topic(wire, 6)
        assert sorted(homes(broker, topic, 6)) == ["a", "a", "b", "b", "c", "c"]
        ids = {Path(each.path).name: each.id for each in broker.broker.directories.all}
        wait_until(
            lambda: broker.on_loop(
                lambda: UNASSIGNED_DIRECTORY not in [one.directories[0] for one in partitions(broker, topic)]
            )
        )
        assert [one.directories for one in partitions(broker, topic)] == [
            (ids[name],) for name in homes(broker, topic, 6)
        ]
        assert [one.leader_epoch for one in partitions(broker, topic)] == [0] * 6
        assert broker.broker.controller.image.brokers[1].directories == tuple(ids.values())
        for index in range(6):
            assert produce(wire, Place(topic, index), BATCH).base_offset == 0
        before = homes(broker, topic, 6)
        for index, name in enumerate(before):
            assert (tmp_path / name / f"{topic.name}-{index}").is_dir()
    assert broker.clean
    with run(tmp_path, "acb") as broker, broker.connect() as wire:
        assert homes(broker, topic, 6) == before
        assert produce(wire, Place(topic, 5), BATCH).base_offset == 1


def test_a_directory_that_fails_takes_only_its_own_offline(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with run(tmp_path) as broker, broker.connect() as wire:
        topic = new_topic(wire, 6)
        for index in range(6):
            produce(wire, Place(topic, index), BATCH)
        lost = [index for index, name in enumerate(homes(broker, topic, 6)) if name == "b"]
        failing = broker.broker.directories.all[1]
        broker.on_loop(lambda: failing.fail("a test"))
        wait_until(lambda: broker.on_loop(lambda: partitions(broker, topic)[lost[0]].leader == -1))
        assert f"{tmp_path / 'b'} is offline: a test" in caplog.text
        for index in range(6):
            code = LOST if index in lost else ErrorCode.NONE
            assert produce(wire, Place(topic, index), BATCH).error_code == code
            (read,) = fetch(wire, topic, fetch_partition(index))
            assert read.error_code == code
            part = described(wire, topic)[index]
            if index in lost:
                assert (part.error_code, part.leader_id, part.leader_epoch) == (5, -1, 1)
                assert (part.isr_nodes, part.offline_replicas) == ([1], [1])
            else:
                assert (part.error_code, part.leader_id, part.offline_replicas) == (0, 1, [])
        more = new_topic(wire, 2)
        assert "b" not in homes(broker, more, 2)
        assert failing.id not in broker.broker.controller.image.brokers[1].directories
    assert broker.clean  # what is left of it
    with run(tmp_path) as broker, broker.connect() as wire:
        for index in range(6):
            assert produce(wire, Place(topic, index), BATCH).base_offset == (1 if index in lost else 2)
        assert [part.leader_id for part in described(wire, topic)] == [1] * 6


def test_a_failed_sync_takes_only_its_directory_offline(tmp_path: Path) -> None:
    files = BrokenFiles()
    with run(tmp_path, files=files) as broker, broker.connect() as wire:
        topic = new_topic(wire, 6)
        for index in range(6):
            produce(wire, Place(topic, index), BATCH)
        lost = [index for index, name in enumerate(homes(broker, topic, 6)) if name == "b"]
        files.unsynced = tmp_path / "b"
        for index in range(6):
            code = LOST if index in lost else ErrorCode.NONE
            assert produce(wire, Place(topic, index), BATCH).error_code == code
        wait_until(lambda: broker.on_loop(lambda: partitions(broker, topic)[lost[0]].leader == -1))
        assert "syncing failed" in broker.broker.directories.all[1].problem
        assert not broker.broker.failed.is_set()
    with run(tmp_path) as broker, broker.connect() as wire:
        for index in range(6):
            made = produce(wire, Place(topic, index), BATCH)
            assert made.base_offset >= (1 if index in lost else 2)  # the one that failed may still be there


def test_a_directory_that_is_lost_at_the_start_affects_only_its_partitions(tmp_path: Path) -> None:
    files = BrokenFiles()
    with run(tmp_path) as broker, broker.connect() as wire:
        topic = new_topic(wire, 6)
        for index in range(6):
            produce(wire, Place(topic, index), BATCH)
        lost = [index for index, name in enumerate(homes(broker, topic, 6)) if name == "c"]
    files.broken = tmp_path / "c"
    with run(tmp_path, files=files) as broker, broker.connect() as wire:
        assert [each.offline for each in broker.broker.directories.all] == [False, False, True]
        for index in range(6):
            code = ErrorCode.NOT_LEADER_OR_FOLLOWER if index in lost else ErrorCode.NONE
            assert produce(wire, Place(topic, index), BATCH).error_code == code
        assert [part.partition_index for part in described(wire, topic) if part.leader_id == -1] == lost
        assert [part.offline_replicas for part in described(wire, topic) if part.leader_id == -1] == [[1], [1]]
    with run(tmp_path) as broker, broker.connect() as wire:
        for index in range(6):
            assert produce(wire, Place(topic, index), BATCH).base_offset == (1 if index in lost else 2)


@pytest.mark.slow
@pytest.mark.parametrize("at", ["a start", "work"])
def test_partitions_of_a_lost_directory_can_be_restarted_empty_by_an_operator(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, at: str
) -> None:
    with run(tmp_path) as broker, broker.connect() as wire:
        topic = new_topic(wire, 6)
        for index in range(6):
            produce(wire, Place(topic, index), BATCH)
        lost = [index for index, name in enumerate(homes(broker, topic, 6)) if name == "c"]
        if at == "work":
            broker.on_loop(lambda: broker.broker.directories.all[2].fail("a test"))
            wait_until(lambda: broker.on_loop(lambda: partitions(broker, topic)[lost[1]].leader == -1))
            assert elected(wire) == lost
            assert [produce(wire, Place(topic, index), BATCH).base_offset for index in lost] == [0, 0]
            assert "c" not in homes(broker, topic, 6)
            return
    shutil.rmtree(tmp_path / "c")  # another disk stands in its place
    with run(tmp_path) as broker, broker.connect() as wire:
        assert "2 partitions are offline because their log directory is missing: " in caplog.text
        assert elected(wire) == lost
        for index in range(6):
            assert produce(wire, Place(topic, index), BATCH).base_offset == (0 if index in lost else 1)
        assert elected(wire) == []
    with run(tmp_path) as broker, broker.connect() as wire:
        assert [produce(wire, Place(topic, index), BATCH).base_offset for index in lost] == [1, 1]


def elected(wire: Wire) -> list[int]:
    """The partitions that an unclean election of everything gave a leader."""
    answer = wire.call(ElectLeadersRequest(1, None, 30_000), ElectLeadersResponse, 2)
    parts = [part for topic in answer.replica_election_results for part in topic.partition_result]
    assert [part.error_code for part in parts] == [0] * len(parts)
    return sorted(part.partition_id for part in parts)


def test_a_topic_is_deleted_although_part_of_it_is_offline(tmp_path: Path) -> None:
    with run(tmp_path, "ab") as broker, broker.connect() as wire:
        topic = new_topic(wire, 2)
        for index in range(2):
            produce(wire, Place(topic, index), BATCH)
        broker.on_loop(lambda: broker.broker.directories.all[1].fail("a test"))
        wait_until(lambda: broker.on_loop(lambda: -1 in [each.leader for each in partitions(broker, topic)]))
        doomed = DeleteTopicsRequest(topics=[DeleteTopicState(topic.name)], timeout_ms=30_000)
        assert wire.call(doomed, DeleteTopicsResponse, 6).responses[0].error_code == 0
        assert broker.broker.replicas.get(topic.name, 1) is None
    with run(tmp_path, "ab") as broker:
        assert broker.broker.directories.get(topic.name, 1) is None
    assert [name.split(".")[1][-6:] for name in os.listdir(tmp_path / "b") if name.startswith(topic.name)] == ["-stray"]


@pytest.mark.parametrize("which", [0, 1])
def test_the_broker_fails_when_the_metadata_directory_or_all_directories_fail(tmp_path: Path, which: int) -> None:
    with run(tmp_path, "ab") as broker:
        for directory in broker.broker.directories.all[1 - which :] if which else broker.broker.directories.all[:1]:
            broker.on_loop(lambda directory=directory: directory.fail("a test"))  # type: ignore[misc]
        assert broker.broker.failed.is_set()


def test_metadata_can_have_its_own_directory(tmp_path: Path) -> None:
    own = {"metadata.log.dir": str(tmp_path / "m")}
    with run(tmp_path, "ab", **own) as broker, broker.connect() as wire:
        topic = new_topic(wire, 2)
        for index in range(2):
            produce(wire, Place(topic, index), BATCH)
        assert sorted(homes(broker, topic, 2)) == ["a", "b"]
        broker.on_loop(lambda: broker.broker.directories.all[0].fail("a test"))
        wait_until(lambda: broker.on_loop(lambda: -1 in [each.leader for each in partitions(broker, topic)]))
        assert not broker.broker.failed.is_set()
    assert "__cluster_metadata-0" in os.listdir(tmp_path / "m")
    assert "__cluster_metadata-0" not in os.listdir(tmp_path / "a")
    with run(tmp_path, "ab", **own) as broker, broker.connect() as wire:
        assert [produce(wire, Place(topic, index), BATCH).base_offset for index in range(2)] == [1, 1]


def test_repeated_or_broken_directories_and_duplicate_partitions_stop_the_start(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="twice"):
        run(tmp_path, "aa").start()
    files = BrokenFiles()
    files.broken = tmp_path / "a"
    with pytest.raises(StorageError, match="cannot be used"):
        run(tmp_path, "ab", files=files).start()
    with run(tmp_path, "ab") as broker, broker.connect() as wire:
        topic = new_topic(wire, 1)
        produce(wire, topic, BATCH)
        (home,) = homes(broker, topic, 1)
        with pytest.raises(StorageError, match="in use"):
            run(tmp_path, "ab").start()
    other = "b" if home == "a" else "a"
    os.symlink(tmp_path / home / f"{topic.name}-0", tmp_path / other / f"{topic.name}-0")
    with pytest.raises(StorageError, match="remove one of the two copies"):
        run(tmp_path, "ab").start()


def test_the_metadata_directory_defaults_to_the_first_log_directory(tmp_path: Path) -> None:
    def paths(**more: Any) -> tuple[list[str], str]:
        return log_dir_paths(parse_node_config({**settings(tmp_path, "ab"), **more}).broker)

    assert paths() == ([str(tmp_path / "a"), str(tmp_path / "b")], str(tmp_path / "a"))
    assert paths(**{"metadata.log.dir": "/m"})[1] == "/m"
