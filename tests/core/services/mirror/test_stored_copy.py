"""A real broker compacts, backs up and restores a mirrored topic."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.cli.main import run
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.batch import Record, build_batch
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.mirrors import promote_mirror, start_mirror, wait_until_caught_up
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_topic, produce


def keyed(timestamp_ms: int, value: bytes) -> bytes:
    return build_batch([Record(0, timestamp_ms, b"key", value)])


def is_compacted(segment: Path) -> bool:
    try:
        return b"replaced" not in segment.read_bytes()
    except FileNotFoundError:  # the cleaner is replacing the file
        return False


@pytest.mark.slow
def test_a_restored_backup_of_a_compacted_copy_continues_and_can_be_promoted(tmp_path: Path) -> None:
    with ThreadedBroker(tmp_path / "old", {"log.cleaner.enable": "false"}) as old, Wire(old.host, old.port) as there:
        topic = new_topic(there, cleanup_policy="compact", segment_ms="1", min_cleanable_dirty_ratio="0")
        for number, value in enumerate([b"replaced", b"kept", b"active"], 1):
            produce(there, topic, keyed(1000 * number, value))
        with ThreadedBroker(tmp_path / "new", {"log.cleaner.backoff.ms": "100"}) as new:
            start_mirror(new.bootstrap, old.bootstrap)
            wait_until_caught_up(new.bootstrap)
            first_segment = tmp_path / f"new/data/{topic.name}-0/{0:020}.log"
            wait_until(lambda: is_compacted(first_segment), "the copy is compacted")
            assert run(["backup", f"{tmp_path}/backup", f"--data-dir={tmp_path}/new/data"]) == 0
        produce(there, topic, keyed(4000, b"after the backup"))
        assert run(["restore", f"{tmp_path}/backup", f"--data-dir={tmp_path}/restored/data"]) == 0
        with ThreadedBroker(tmp_path / "restored") as restored, Wire(restored.host, restored.port) as here:
            assert produce(here, topic, keyed(5000, b"early")).error_code == ErrorCode.POLICY_VIOLATION
            promote_mirror(restored.bootstrap)
            assert produce(here, topic, keyed(5000, b"ours")).base_offset == 4
