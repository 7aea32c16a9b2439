"""Backups of a running and of a stopped broker's directories. Under load: tests/durability/broker/test_backup.py."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import pytest

from moldau.core.base.errors import StorageError
from moldau.core.base.files import OsFiles
from moldau.core.log.file_names import CONTROL_FILE, LOCK_FILE
from moldau.core.offline.backup import creation as module
from moldau.core.offline.backup.control_client import BrokerControlClient
from moldau.core.offline.backup.creation import back_up
from moldau.core.offline.backup.staging_area import BackupFile
from moldau.core.offline.backup.targets import FolderTarget
from moldau.core.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
from tests.support.brokers.control_socket import controlled
from tests.support.brokers.in_process import InProcessBroker
from tests.support.wire.batches import build
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_topic, produce
from tests.support.wire.topic_admin import make_topic


def names(root: Path) -> set[str]:
    return {str(path.relative_to(root)) for path in root.rglob("*") if path.is_file()}


def test_all_directories_of_a_running_broker_are_taken(tmp_path: Path) -> None:
    dirs = f"{tmp_path}/a,{tmp_path}/b"
    with controlled(tmp_path / "unused", {"log.dirs": dirs}) as (running, _):
        make_topic(f"127.0.0.1:{running.port}", "orders", 2)
        with running.connect():
            pass
        manifest = back_up([f"{tmp_path}/a"], FolderTarget(f"{tmp_path}/backup"))
    assert [(each.folder, each.path, each.metadata) for each in manifest.directories] == [
        ("1", f"{tmp_path}/a", True),
        ("2", f"{tmp_path}/b", False),
    ]
    assert manifest.running
    assert {"1/meta.properties", "2/meta.properties", "2/recovery-point-offset-checkpoint"} <= names(
        tmp_path / "backup"
    )


def test_the_backup_of_a_running_node_has_the_settings_that_it_joined_with(tmp_path: Path) -> None:
    with controlled(tmp_path / "data"):
        (tmp_path / "data" / "join.json").write_text("{}")
        back_up([f"{tmp_path}/data"], FolderTarget(f"{tmp_path}/backup"))
    assert (tmp_path / "backup" / "join.json").read_text() == "{}"


def test_the_backup_of_a_running_broker_has_the_start_offset_of_a_trimmed_partition(tmp_path: Path) -> None:
    with controlled(tmp_path / "data") as (running, _), Wire(running.host, running.port) as wire:
        produce(wire, new_topic(wire, name="orders"), build([b"deleted", b"deleted", b"kept"]))
        trim = DeleteRecordsRequest([DeleteRecordsTopic("orders", [DeleteRecordsPartition(0, 2)])], 30_000)
        wire.call(trim, DeleteRecordsResponse, 2)
        back_up([f"{tmp_path}/data"], FolderTarget(f"{tmp_path}/backup"))
    assert "orders 0 2" in (tmp_path / "backup" / "log-start-offset-checkpoint").read_text().splitlines()


def test_a_stopped_broker_is_copied_as_it_is(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path / "data"):
        pass
    manifest = back_up([f"{tmp_path}/data"], FolderTarget(f"{tmp_path}/backup"))
    assert not manifest.running
    assert names(tmp_path / "data") - names(tmp_path / "backup") <= {
        LOCK_FILE,
        "moldau-reserve",
        "moldau-written-point-checkpoint",
    }
    with InProcessBroker(tmp_path / "backup") as restored:
        assert restored.broker.directories.metadata.clean


def test_only_segments_below_the_high_watermark_are_hard_linked(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with InProcessBroker(data):
        pass
    (data / "orders-0").mkdir()
    for base in (0, 10, 20, 30):
        (data / "orders-0" / f"{base:020d}.log").write_bytes(b"x")
    (data / "replication-offset-checkpoint").write_text("0\n1\norders 0 25\n")
    back_up([str(data)], FolderTarget(f"{tmp_path}/backup"))
    names = sorted(path.name for path in (data / "orders-0").iterdir())
    shared = [name for name in names if (data / "orders-0" / name).samefile(tmp_path / "backup" / "orders-0" / name)]
    assert shared == names[:2]


def test_a_directory_that_cannot_be_backed_up_safely_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(StorageError, match="no data directory"):
        back_up([f"{tmp_path}/none"], FolderTarget(f"{tmp_path}/backup"))
    with pytest.raises(StorageError, match=r"no meta\.properties"):
        back_up([f"{tmp_path}/backup"], FolderTarget(f"{tmp_path}/other"))
    (tmp_path / "data").mkdir()
    files = OsFiles()
    handle = files.lock(f"{tmp_path}/data/{LOCK_FILE}")
    with pytest.raises(StorageError, match="does not answer"):
        back_up([f"{tmp_path}/data"], FolderTarget(f"{tmp_path}/third"))
    files.close(handle)
    assert not (tmp_path / "data" / CONTROL_FILE).exists()


def test_a_broker_that_is_started_again_meanwhile_is_named(tmp_path: Path) -> None:
    class Restarting(FolderTarget):
        """A start removes what looks like deleted partitions."""

        def add(self, piece: BackupFile) -> int:
            for path in (tmp_path / "data").glob("moldau-backup-*-delete"):
                shutil.rmtree(path)
            return super().add(piece)

    with (
        controlled(tmp_path / "data"),
        pytest.raises(StorageError, match=r"restarted during the backup.*Run the backup again"),
    ):
        back_up([f"{tmp_path}/data"], Restarting(f"{tmp_path}/backup"))


def test_a_backup_gives_up_and_cleans_up_if_partitions_keep_changing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "PAUSE_S", 0)
    ask = BrokerControlClient.ask

    def changing(self: BrokerControlClient, request: str, kind: Any = Any) -> Any:
        return ["orders-0"] if request == "changed" else ask(self, request, kind)

    with controlled(tmp_path / "data") as (running, _):
        monkeypatch.setattr(BrokerControlClient, "ask", changing)
        with pytest.raises(StorageError, match=r"backup attempts \(orders-0\)"):
            back_up([f"{tmp_path}/data"], FolderTarget(f"{tmp_path}/backup"))
        assert running.broker.directories.metadata.deleter.holds == 0
    assert not [path for path in (tmp_path / "data").iterdir() if path.name.startswith("moldau-backup")]
