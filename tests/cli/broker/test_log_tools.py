"""`moldau log` as a command."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.core.log.producer_state.state_manager import ProducerStateManager
from moldau.core.log.recovery.checkpoint_files import encode_epochs, encode_offsets
from moldau.core.protocol.batch import Record, build_batch


@pytest.fixture
def partition(tmp_path: Path) -> Path:
    path = tmp_path / "orders-0"
    path.mkdir()
    batches = [
        build_batch([Record(base, 1000 + base, b"k", b"v%d" % base, (("h", b"1"),))], base_offset=base)
        for base in range(3)
    ]
    (path / f"{0:020d}.log").write_bytes(b"".join(batches))
    (path / "leader-epoch-checkpoint").write_bytes(encode_epochs([(0, 0), (4, 2)]))
    (tmp_path / "recovery-point-offset-checkpoint").write_bytes(encode_offsets({("orders", 0): 3}))
    states = ProducerStateManager()
    states.replay(7, 1, 0, 2, 0, 1000)
    (path / f"{3:020d}.snapshot").write_bytes(states.encode_snapshot())
    return path


def shown(capsys: pytest.CaptureFixture[str]) -> list[dict[str, object]]:
    rows: list[dict[str, object]] = json.loads(capsys.readouterr().out)
    return rows


def test_dump_prints_batches_and_records(partition: Path, capsys: pytest.CaptureFixture[str]) -> None:
    segment = str(partition / f"{0:020d}.log")
    assert run(["log", "dump", segment, "--output", "json"]) == Exit.OK
    assert [(row["base_offset"], row["count"], row["codec"], row["intact"]) for row in shown(capsys)] == [
        (base, 1, "none", True) for base in range(3)
    ]
    assert run(["log", "dump", "-r", segment, "--output", "json"]) == Exit.OK
    assert shown(capsys)[2] == {"offset": 2, "timestamp": 1002, "key": "k", "value": "v2", "headers": {"h": "1"}}


def test_records_are_printed_in_the_form_that_produce_reads(
    partition: Path, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    assert run(["log", "records", "orders", str(partition.parent)]) == Exit.OK
    lines = [json.loads(line) for line in capfdbinary.readouterr().out.splitlines()]
    assert lines[1] == {
        "topic": "orders",
        "partition": 0,
        "offset": 1,
        "timestamp": 1001,
        "key": "k",
        "value": "v1",
        "headers": [{"key": "h", "value": "1"}],
        "restore": {"partitions": 1},
    }
    assert len(lines) == 3
    assert run(["log", "records", "orders", str(partition.parent), "--as-new"]) == Exit.OK
    assert b"restore" not in capfdbinary.readouterr().out
    assert run(["log", "records", "others", str(partition.parent)]) == Exit.ERROR


def test_dump_prints_checkpoint_and_snapshot_files(partition: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["log", "dump", str(partition / "leader-epoch-checkpoint"), "--output", "json"]) == Exit.OK
    assert shown(capsys)[1] == {"epoch": "4", "start_offset": "2"}
    checkpoint = str(partition.parent / "recovery-point-offset-checkpoint")
    assert run(["log", "dump", checkpoint, "--output", "json"]) == Exit.OK
    assert shown(capsys) == [{"topic": "orders", "partition": "0", "offset": "3"}]
    assert run(["log", "dump", str(partition / f"{3:020d}.snapshot"), "--output", "json"]) == Exit.OK
    assert shown(capsys) == [{"producer_id": 7, "epoch": 1, "last_offset": 2}]
    (partition / "notes.txt").write_text("x")
    assert run(["log", "dump", str(partition / "notes.txt")]) == Exit.ERROR


def test_verify_finds_a_torn_batch_and_repair_truncates_it(partition: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["log", "verify", str(partition.parent)]) == Exit.OK
    segment = partition / f"{0:020d}.log"
    whole = segment.read_bytes()
    segment.write_bytes(whole[:-1])
    capsys.readouterr()
    assert run(["log", "verify", str(partition), "--output", "json"]) == Exit.CHECK_FAILED
    printed = capsys.readouterr()
    assert json.loads(printed.out)[0]["problems"] == 1
    assert "ends within a batch" in printed.err
    assert run(["log", "repair", str(partition), "--dry-run"]) == Exit.OK
    assert segment.read_bytes() == whole[:-1]
    assert run(["log", "repair", str(partition)]) == Exit.USAGE, "nobody to ask"
    assert run(["log", "repair", str(partition), "--yes"]) == Exit.OK
    assert segment.read_bytes() == whole[: len(whole) // 3 * 2]
    assert run(["log", "verify", str(partition)]) == Exit.OK


def test_repair_fixes_every_partition_of_a_log_directory(partition: Path) -> None:
    (partition.parent / "meta.properties").write_text("version=1")
    other = partition.parent / "bills-0"
    shutil.copytree(partition, other)
    segments = [each / f"{0:020d}.log" for each in (partition, other)]
    whole = segments[0].read_bytes()
    for segment in segments:
        segment.write_bytes(whole[:-1])
    assert run(["log", "repair", str(partition.parent), "--yes"]) == Exit.OK
    assert [segment.read_bytes() for segment in segments] == [whole[: len(whole) // 3 * 2]] * 2
