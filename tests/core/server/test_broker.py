"""A broker as a whole: it starts or gives everything back, and stops with all it promised on the disk."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from moldau.core.base.errors import ConfigError, ErrorCode, StorageError
from moldau.core.base.files import OsFiles
from moldau.core.base.pending import Pending
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from moldau.core.log.write_path import inline_sync
from moldau.core.metadata.configs.config_alteration import AlterConfigOp, ConfigAlteration, ConfigChange
from moldau.core.metadata.controller.quorum_controller import QuorumController
from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from moldau.core.protocol.messages.fetch import FetchResponse
from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from moldau.core.protocol.messages.produce import ProduceResponse
from moldau.core.server.environment import wait_for_pending
from moldau.security.acl import CLUSTER_NAME, AclBinding, AclOperation, AclPermissionType, AclResourceType, PatternType
from moldau.testing.moved_clock import MovedClock
from tests.support.brokers.in_process import HeldFiles, InProcessBroker
from tests.support.brokers.ports import free_port
from tests.support.log.log_batches import make_batch
from tests.support.threads import OwnThreads
from tests.support.waiting import wait_until
from tests.support.wire.connection import Closed, Wire
from tests.support.wire.simple_requests import fetch_one, fetch_request, new_topic, produce, produce_request

CLEAN = ".kafka_cleanshutdown"
BATCH = make_batch()


@pytest.fixture
def files() -> Iterator[HeldFiles]:
    held = HeldFiles()
    yield held
    held.release()


# -- starts


def controller_only() -> dict[str, str]:
    port = free_port()
    return {
        "process.roles": "controller",
        "listeners": f"CONTROLLER://127.0.0.1:{port}",
        "controller.quorum.voters": f"1@127.0.0.1:{port}",
        "controller.listener.names": "CONTROLLER",
    }


def test_a_controller_without_a_broker_takes_dynamic_settings(tmp_path: Path) -> None:
    alteration = ConfigAlteration(
        ResourceType.BROKER, "", (ConfigChange("compression.gzip.level", AlterConfigOp.SET, "3"),)
    )
    with InProcessBroker(tmp_path, controller_only()) as running:
        node = running.broker
        wait_until(lambda: node.controller.writer.active, "it leads")
        running.on_loop(lambda: node.controller.alter_configs([alteration], node.live.view.options))
        wait_until(lambda: node.live.current.given.get("compression.gzip.level") == "3", "the setting holds")


def test_a_controller_without_a_broker_goes_by_new_rights(tmp_path: Path) -> None:
    settings = {
        **controller_only(),
        "authorizer.class.name": STANDARD_AUTHORIZER,
        "super.users": "User:admin",
    }
    alice = ("User:alice", "127.0.0.1", AclOperation.ALTER, AclResourceType.CLUSTER, CLUSTER_NAME)
    right = AclBinding(
        AclResourceType.CLUSTER,
        CLUSTER_NAME,
        PatternType.LITERAL,
        principal="User:alice",
        host="*",
        operation=AclOperation.ALTER,
        permission=AclPermissionType.ALLOW,
    )
    with InProcessBroker(tmp_path, settings) as running:
        services = running.broker.member.services
        assert services is not None
        wait_until(lambda: running.broker.controller.writer.active, "it leads")
        assert services.authorizer is not None
        assert not services.authorizer.allows(*alice)
        running.on_loop(lambda: running.broker.controller.create_acls([right]))
        wait_until(lambda: services.authorizer is not None and services.authorizer.allows(*alice), "the right holds")


def test_a_controller_goes_by_stored_rights_until_it_finds_the_others(tmp_path: Path) -> None:
    settings = {
        **controller_only(),
        "authorizer.class.name": STANDARD_AUTHORIZER,
        "allow.everyone.if.no.acl.found": "true",
    }
    mallory = ("User:mallory", "127.0.0.1", AclOperation.ALTER, AclResourceType.CLUSTER, CLUSTER_NAME)
    right = AclBinding(
        AclResourceType.CLUSTER,
        CLUSTER_NAME,
        PatternType.LITERAL,
        principal="User:alice",
        host="*",
        operation=AclOperation.ALTER,
        permission=AclPermissionType.ALLOW,
    )
    for start in range(2):
        with InProcessBroker(tmp_path, settings) as running:
            services = running.broker.member.services
            assert services is not None
            assert services.authorizer is not None
            assert services.authorizer.allows(*mallory) == (start == 0)
            if start == 0:
                wait_until(lambda: running.broker.controller.writer.active, "it leads")
                made = running.on_loop(lambda: running.broker.controller.create_acls([right]))
                wait_until(lambda made=made: made.done, "the right is committed")
        settings["controller.quorum.voters"] += f",2@127.0.0.1:{free_port()}"  # who never comes


def test_a_broker_keeps_its_identity_and_its_records(tmp_path: Path) -> None:
    identities = []
    for run in range(2):
        with InProcessBroker(tmp_path) as broker, broker.connect() as wire:
            identities.append(broker.broker.controller.image.cluster_id)
            if run == 0:
                topic = new_topic(wire)
            assert produce(wire, topic, BATCH).base_offset == run
    assert identities[0] == identities[1] != ""
    assert broker.clean


def test_a_second_start_on_the_same_directory_is_refused_with_a_reason(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker, broker.connect() as wire:
        topic = new_topic(wire)
        with pytest.raises(StorageError, match=f"{tmp_path} is in use by another process"):
            InProcessBroker(tmp_path).start()
        assert produce(wire, topic, BATCH).error_code == 0, "the first one does not mind"


def test_a_start_that_fails_gives_everything_back(tmp_path: Path, threads: OwnThreads) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        protocols = {"listener.security.protocol.map": "ONE:PLAINTEXT,TWO:PLAINTEXT"}
        broker = InProcessBroker(tmp_path, {"listeners": f"ONE://127.0.0.1:0,TWO://127.0.0.1:{port}", **protocols})
        with pytest.raises(StorageError, match="cannot listen"):
            broker.start()
        with pytest.raises(ConnectionRefusedError):
            Wire("127.0.0.1", broker.broker.endpoints[0].port)
    assert not threads.alive()
    with InProcessBroker(tmp_path) as again, again.connect() as wire:
        new_topic(wire)


def test_a_log_directory_that_is_a_file_stops_the_start(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text("not a directory")
    with pytest.raises(StorageError, match=str(path)):
        InProcessBroker(path).start()


def test_invalid_settings_stop_the_start_before_anything_is_written(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"num\.partitions"):
        InProcessBroker(tmp_path, {"num.partitions": "none"}).start()
    with pytest.raises(ConfigError, match=r"no\.such\.key"):
        InProcessBroker(tmp_path, {"no.such.key": "1"}).start()
    assert list(tmp_path.iterdir()) == []


def test_unwritable_metadata_stops_the_start(tmp_path: Path, files: HeldFiles) -> None:
    with InProcessBroker(tmp_path):
        pass
    files.break_syncs(OSError(5, "EIO"))
    with pytest.raises(StorageError):
        InProcessBroker(tmp_path, files=files).start()


# -- time


def test_time_goes_on_for_the_others_when_one_tick_fails(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Answers expire by the ticks of the replicas, though that of the connections fails."""
    files = HeldFiles()
    with InProcessBroker(tmp_path, files=files) as broker, broker.connect() as wire:
        topic = new_topic(wire)
        broker.on_loop(lambda: setattr(broker.broker.listeners.clients, "_unchecked", 5))
        files.hold()
        asked = wire.send(produce_request(topic, BATCH, timeout_ms=1), 9)
        (answer,) = wire.receive(asked, ProduceResponse, 9).responses
        assert answer.partition_responses[0].error_code == ErrorCode.REQUEST_TIMED_OUT
        broker.on_loop(lambda: setattr(broker.broker.listeners.clients, "_unchecked", []))
        files.release()
    assert "a timer failed" in caplog.text


MANY = 5 * inline_sync.ROUNDS


class NotedFiles(OsFiles):
    """Knows which thread synced last."""

    by: threading.Thread | None = None

    def sync_data(self, handle: int) -> None:
        super().sync_data(handle)
        self.by = threading.current_thread()


def test_the_loop_syncs_for_a_lone_producer_of_a_lone_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inline_sync, "QUICK_MS", 60_000)  # a slow disk would begin the count anew
    files = NotedFiles()
    with InProcessBroker(tmp_path, files=files) as broker, broker.connect() as wire, broker.connect() as other:
        place = new_topic(wire)

        def synced_by_loop() -> bool:
            produce(wire, place, BATCH)
            return files.by is broker.on_loop(threading.current_thread)

        wait_until(synced_by_loop, "a tick has found the node alone, and the loop syncs")
        other.call(MetadataRequest(), MetadataResponse, 9)
        assert not synced_by_loop()
        assert any(synced_by_loop() for _ in range(MANY))
        image = broker.broker.controller.image
        cluster = replace(image, brokers={**image.brokers, 2: replace(image.brokers[1], id=2)})
        monkeypatch.setattr(QuorumController, "image", cluster)
        wait_until(lambda: not synced_by_loop(), "the thread syncs again")


def test_housekeeping_runs_every_five_seconds(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker:
        calls: list[int] = []

        def count() -> None:
            broker.broker.directories.housekeeping = lambda: calls.append(1)  # type: ignore[method-assign]
            now = broker.broker.storage._housekeeping_due_ms
            for ms in (now, now + 1, now + 4999, now + 5000):
                broker.broker._tick(ms)

        broker.on_loop(count)
        assert len(calls) == 2


# -- settings that change


def test_dynamic_settings_take_effect_without_a_restart(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker, broker.connect() as wire:

        def alter(key: str, op: int, value: str | None) -> None:
            changes = [AlterableConfig(key, op, value)]
            request = IncrementalAlterConfigsRequest([AlterConfigsResource(4, "1", changes)])
            (result,) = wire.call(request, IncrementalAlterConfigsResponse, 1).responses
            assert result.error_code == 0, result

        node = broker.broker
        alter("max.connections", 0, "1")
        alter("producer.id.expiration.ms", 0, "1000")
        assert node.listeners.clients.services.config.max_connections == 1
        assert {directory._config.producer_id_expiration_ms for directory in node.directories.all} == {1000}
        with broker.connect() as another:
            assert another.closed_by_broker()
        alter("max.connections", 1, None)
        with broker.connect() as another:
            assert new_topic(another)


def test_metadata_reports_the_rack_of_a_broker(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path, {"broker.rack": "north"}) as broker, broker.connect() as wire:
        answer = wire.call(MetadataRequest([]), MetadataResponse, 12)
        assert [each.rack for each in answer.brokers] == ["north"]
        (registered,) = broker.broker.controller.image.brokers.values()
        assert registered.rack == "north"


# -- stops


def test_a_stop_answers_what_was_asked_and_leaves_a_clean_marker(tmp_path: Path, files: HeldFiles) -> None:
    broker = InProcessBroker(tmp_path, files=files)
    broker.start()
    with broker.connect() as wire, broker.connect() as late:
        topic = new_topic(wire)
        late.call(ApiVersionsRequest("test", "1"), ApiVersionsResponse, 3)
        files.hold()
        asked = wire.send(produce_request(topic, BATCH), 9)
        broker.turns()
        stopping = threading.Thread(target=broker.stop)
        stopping.start()
        wait_until(lambda: broker.on_loop(lambda: broker.broker.listeners.clients.quiescing))
        with pytest.raises(OSError):
            broker.connect()
        late.send(ApiVersionsRequest("test", "1"), 3)  # not decided any more
        files.release()
        (answer,) = wire.receive(asked, ProduceResponse, 9).responses
        assert answer.partition_responses[0].base_offset == 0
        assert wire.closed_by_broker()
        with pytest.raises(Closed):
            late.receive_frame()
        stopping.join()
    assert broker.clean
    assert (tmp_path / CLEAN).exists()
    with InProcessBroker(tmp_path) as again, again.connect() as wire:
        assert not (tmp_path / CLEAN).exists()
        assert fetch_one(wire, topic).high_watermark == 1


def test_a_long_poll_does_not_hold_up_the_stop(tmp_path: Path) -> None:
    broker = InProcessBroker(tmp_path)
    broker.start()
    with broker.connect() as wire:
        topic = new_topic(wire)
        asked = wire.send(fetch_request(topic, max_wait_ms=1 << 30), 12)
        behind = wire.send(ApiVersionsRequest("test", "1"), 3)
        broker.turns()
        assert broker.stop()
        (answer,) = wire.receive(asked, FetchResponse, 12).responses
        (partition,) = answer.partitions
        assert (partition.error_code, len(partition.records)) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, 0)
        wire.receive(behind, ApiVersionsResponse, 3)
        assert wire.closed_by_broker()


@pytest.mark.slow
def test_a_client_that_reads_no_responses_does_not_prevent_a_clean_stop(tmp_path: Path, monkeypatch) -> None:
    clock = MovedClock()
    with (
        InProcessBroker(tmp_path, {"moldau.shutdown.timeout.ms": "600000"}, clock=clock) as broker,
        broker.connect() as wire,
        broker.connect() as other,
    ):
        clients = broker.broker.listeners.clients
        request = MetadataRequest([MetadataRequestTopic(name=new_topic(other, 2000).name)])
        while not broker.on_loop(lambda: clients.has_unsent_responses):
            wire.send(request, 12)
        stop_listening = broker.broker.listeners.stop_listening

        def stop_listening_and_use_up_the_drain_time() -> None:
            stop_listening()
            clock.move(300_000)

        monkeypatch.setattr(broker.broker.listeners, "stop_listening", stop_listening_and_use_up_the_drain_time)
        assert broker.stop()
    assert (tmp_path / CLEAN).exists()


def test_a_disk_that_hangs_ends_the_stop_without_a_clean_marker(tmp_path: Path, files: HeldFiles) -> None:
    broker = InProcessBroker(tmp_path, {"moldau.shutdown.timeout.ms": "100"}, files=files)
    broker.start()
    with broker.connect() as wire:
        topic = new_topic(wire)
        files.hold()
        asked = wire.send(produce_request(topic, BATCH), 9)
        broker.turns()
        assert not broker.stop()
        (answer,) = wire.receive(asked, ProduceResponse, 9).responses
        assert answer.partition_responses[0].error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert not (tmp_path / CLEAN).exists()


def test_a_disk_that_fails_says_so_and_the_stop_is_not_clean(tmp_path: Path, files: HeldFiles) -> None:
    broker = InProcessBroker(tmp_path, files=files)
    broker.start()
    with broker.connect() as wire:
        topic = new_topic(wire)
        assert not broker.broker.failed.is_set()
        files.break_syncs(OSError(5, "EIO"))
        assert produce(wire, topic, BATCH).error_code == ErrorCode.KAFKA_STORAGE_ERROR
    assert broker.on_loop(broker.broker.failed.is_set)
    assert not broker.stop()
    assert not (tmp_path / CLEAN).exists()


def test_a_stop_leaves_no_thread_and_no_lock(tmp_path: Path, threads: OwnThreads) -> None:
    broker = InProcessBroker(tmp_path)
    broker.start()
    assert broker.stop()
    assert not threads.alive()
    with InProcessBroker(tmp_path):
        pass


# -- waiting in a coroutine


def test_a_pending_answer_can_be_awaited() -> None:
    async def main() -> list[int]:
        done: Pending[int] = Pending()
        done.complete(1)
        later: Pending[int] = Pending()
        asyncio.get_running_loop().call_soon(later.complete, 2)
        return [await wait_for_pending(done), await wait_for_pending(later)]

    assert asyncio.run(main()) == [1, 2]


def test_a_result_for_a_cancelled_waiter_is_ignored() -> None:
    """A stop that gave up waiting for the disk must not fail when the disk comes back."""

    async def main() -> None:
        pending: Pending[int] = Pending()
        waiting = asyncio.ensure_future(wait_for_pending(pending))
        await asyncio.sleep(0)
        waiting.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await waiting
        pending.complete(1)

    asyncio.run(main())
