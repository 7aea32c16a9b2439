"""A broker inside a program: on the program's loop, gone without a trace afterwards."""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import aiokafka
import pytest
import uvloop

import moldau
from moldau import Broker, ConfigError, StorageError
from moldau.core.base.files import Buffer, OsFiles
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.server.environment import wait_for_pending
from moldau.embedded import UnsyncedFiles
from tests.support.threads import OwnThreads


def folders(parent: Path) -> list[str]:
    return [path.name for path in parent.iterdir() if path.name.startswith("moldau-")]


@pytest.fixture(autouse=True)
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    return tmp_path


def ping(broker: Broker) -> None:
    with socket.create_connection(("127.0.0.1", broker.port), 5.0):
        pass


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_an_ephemeral_broker_leaves_nothing_behind(new_loop: object, temporary: Path, threads: OwnThreads) -> None:
    async def run() -> None:
        async with Broker() as broker:
            assert broker.bootstrap_servers == f"127.0.0.1:{broker.port}"
            assert len(folders(temporary)) == 1
            ping(broker)
        with pytest.raises(RuntimeError, match="not running"):
            _ = broker.bootstrap_servers

    with asyncio.Runner(loop_factory=new_loop) as runner:  # type: ignore[arg-type]
        runner.run(run())
    assert folders(temporary) == []
    assert threads.started
    assert not threads.alive()


async def send(bootstrap: str, values: list[bytes]) -> None:
    producer = aiokafka.AIOKafkaProducer(bootstrap_servers=bootstrap)
    await producer.start()
    try:
        for value in values:
            await producer.send_and_wait("kept", value)
    finally:
        await producer.stop()


async def receive(bootstrap: str, count: int) -> list[bytes]:
    consumer = aiokafka.AIOKafkaConsumer(
        "kept", bootstrap_servers=bootstrap, group_id="g", auto_offset_reset="earliest"
    )
    await consumer.start()
    try:
        async with asyncio.timeout(20):
            return [(await consumer.getone()).value or b"" for _ in range(count)]
    finally:
        await consumer.stop()


def test_records_survive_a_restart_with_a_client_on_the_same_loop(tmp_path: Path) -> None:
    async def run() -> list[bytes]:
        broker = Broker(tmp_path / "data", config={"num.partitions": 1, "auto.create.topics.enable": True})
        async with broker:
            await send(broker.bootstrap_servers, [b"a", b"b"])
        async with broker:  # the same one again
            return await receive(broker.bootstrap_servers, 2)

    assert asyncio.run(run()) == [b"a", b"b"]


def test_only_an_ephemeral_broker_skips_syncs(tmp_path: Path) -> None:
    ephemeral = Broker()
    assert ephemeral.ephemeral
    assert type(ephemeral.files) is UnsyncedFiles
    assert type(Broker(config={"moldau.durability": "synced"}).files) is OsFiles
    kept = Broker(tmp_path)
    assert not kept.ephemeral
    assert type(kept.files) is OsFiles
    assert not Broker(config={"log.dir": str(tmp_path)}).ephemeral


def test_a_disk_that_fails_is_told_and_the_broker_still_stops(temporary: Path) -> None:
    class Broken(UnsyncedFiles):
        broken = False

        def writev(self, handle: int, buffers: Sequence[Buffer]) -> int:
            if self.broken:
                raise OSError(errno.EIO, "broken")
            return super().writev(handle, buffers)

        def truncate(self, handle: int, size: int) -> None:
            if self.broken:
                raise OSError(errno.EIO, "broken")
            super().truncate(handle, size)

    async def run() -> None:
        disk = Broken()
        async with Broker(files=disk) as broker:
            assert not broker.failed
            disk.broken = True
            await wait_for_pending(broker.server.controller.create_topics([NewTopic("t", 1)]))
            assert broker.failed

    asyncio.run(run())
    assert folders(temporary) == []


def test_an_ephemeral_broker_logs_that_it_does_not_sync(caplog: pytest.LogCaptureFixture) -> None:
    async def run() -> None:
        async with Broker():
            pass

    with caplog.at_level(logging.INFO, "moldau.embedded"):
        asyncio.run(run())
    assert "not synced" in caplog.text


def test_given_settings_override_the_embedded_defaults(tmp_path: Path) -> None:
    async def delay(broker: Broker) -> tuple[int, str]:
        async with broker:
            configs = broker.server.configs
            return configs.groups.initial_rebalance_delay_ms, configs.topics.durability

    assert asyncio.run(delay(Broker())) == (0, "page-cache")
    assert asyncio.run(delay(Broker(tmp_path))) == (0, "synced")
    given = Broker(config={"group.initial.rebalance.delay.ms": 7, "moldau.durability": "synced"})
    assert asyncio.run(delay(given)) == (7, "synced")


def test_environment_variables_are_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MOLDAU_NUM_PARTITIONS", "nonsense")
    monkeypatch.setenv("KAFKA_BROKER_RACK", "from-the-environment")

    async def run() -> None:
        async with Broker() as broker:
            assert broker.server.configs.broker.broker_rack == ""

    asyncio.run(run())


@pytest.mark.parametrize(
    ("config", "text"),
    [
        ({"num.partitions": "many"}, r"config: .*num\.partitions"),
        ({"num.partitons": 1}, r"unknown setting num\.partitons \(did you mean num\.partitions\?\)"),
        ({"log.dirs": "/a"}, r"log\.dirs and data_dir"),
    ],
)
def test_invalid_settings_are_rejected_before_a_directory_is_created(
    tmp_path: Path, config: dict[str, str], text: str
) -> None:
    async def run() -> None:
        async with Broker(tmp_path / "data", config=config):
            pass

    with pytest.raises(ConfigError, match=text):
        asyncio.run(run())
    assert not (tmp_path / "data").exists()


def test_a_port_in_use_raises_and_leaves_no_files(temporary: Path) -> None:
    async def run(port: int) -> None:
        async with Broker(port=port):
            pass

    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(StorageError, match=f"cannot listen on .*{port}"):
            asyncio.run(run(port))
    assert folders(temporary) == []


def test_a_directory_in_use_is_rejected(tmp_path: Path) -> None:
    async def run() -> None:
        async with Broker(tmp_path):
            with pytest.raises(StorageError, match="in use"):
                async with Broker(tmp_path):
                    pass

    asyncio.run(run())


def test_a_second_start_is_an_error_and_a_second_stop_is_not() -> None:
    async def run() -> None:
        broker = Broker()
        assert await broker.stop()
        async with broker:
            with pytest.raises(RuntimeError, match="already"):
                await broker.start()
        assert await broker.stop()

    asyncio.run(run())


def test_the_directory_goes_even_when_the_block_fails(temporary: Path) -> None:
    async def run() -> None:
        async with Broker():
            raise LookupError

    with pytest.raises(LookupError):
        asyncio.run(run())
    assert folders(temporary) == []


def test_write_file_replaces_a_file_without_leftovers(tmp_path: Path) -> None:
    path = str(tmp_path / "file")
    files = UnsyncedFiles()
    for content in (b"one", b"two"):
        files.write_file(path, content)
        assert files.read_file(path) == content
    assert os.listdir(tmp_path) == ["file"]


def test_importing_moldau_imports_no_other_module() -> None:
    code = "import sys; before = set(sys.modules); import moldau; print(sorted(set(sys.modules) - before))"
    out = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=60).stdout
    assert out.strip() == "['moldau']"
    assert "Broker" in dir(moldau)
    with pytest.raises(AttributeError, match="nothing_like_it"):
        _ = moldau.nothing_like_it
