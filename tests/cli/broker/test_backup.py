"""`moldau backup` and `moldau restore` as commands. What they do: tests/core/offline/backup/test_creation.py."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from tests.support.brokers.in_process import InProcessBroker


def test_each_kind_of_backup_can_be_restored(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    data = ["--data-dir", f"{tmp_path}/data"]
    with InProcessBroker(tmp_path / "data"):
        pass
    assert run(["backup", f"{tmp_path}/monday", *data, "--output", "json"]) == Exit.OK
    shown = json.loads(capsys.readouterr().out)
    assert (shown["path"], shown["partitions"], shown["node_id"]) == (f"{tmp_path}/monday", 1, 1)
    assert run(["backup", f"{tmp_path}/tuesday", *data, "--previous", f"{tmp_path}/monday"]) == Exit.OK
    assert run(["backup", f"{tmp_path}/all.tar", *data]) == Exit.OK
    for number, source in enumerate(("monday", "tuesday", "all.tar")):
        assert run(["restore", f"{tmp_path}/{source}", "--data-dir", f"{tmp_path}/{number}"]) == Exit.OK
        assert (tmp_path / str(number) / "meta.properties").exists()


def test_a_timer_keeps_the_last_ones(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with InProcessBroker(tmp_path / "data"):
        pass
    command = ["backup", f"{tmp_path}/backups", "--keep", "2", "--data-dir", f"{tmp_path}/data", "--output", "json"]
    made = []
    for day in range(3):
        monkeypatch.setattr("moldau.cli.broker.backup.time.time", lambda day=day: day * 86400.0)
        assert run(command) == Exit.OK
        made.append(json.loads(capsys.readouterr().out)["path"])
        if day == 1:
            (tmp_path / "backups/1970-01-02T120000Z").mkdir()  # as a killed backup leaves it
    assert sorted(map(str, (tmp_path / "backups").iterdir())) == made[1:]
    assert run(["restore", f"{tmp_path}/backups", "--data-dir", f"{tmp_path}/restored"]) == Exit.ERROR
    assert f"holds 2 backups: choose one. The last is {made[-1]}" in capsys.readouterr().err
    for reader in (["log", "verify"], ["log", "records", "orders"]):
        assert run([*reader, f"{tmp_path}/backups"]) == Exit.ERROR
        assert f"holds 2 backups: choose one. The last is {made[-1]}" in capsys.readouterr().err
    assert run(["restore", made[-1], "--data-dir", f"{tmp_path}/restored"]) == Exit.OK


def test_an_unusable_backup_target_is_named_and_leaves_no_files(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    data = ["--data-dir", f"{tmp_path}/data"]
    with InProcessBroker(tmp_path / "data"):
        pass
    for name, problem in (
        ("data/backup", "is in the data directory"),
        ("data", "is in the data directory"),
        ("monday", "has a backup already: choose a new folder"),
        ("monday.tar", "already exists: choose a new file name"),
        ("none/monday.tar", "none/monday.tar: No such file"),
    ):
        run(["backup", f"{tmp_path}/monday", *data])
        run(["backup", f"{tmp_path}/monday.tar", *data])
        capsys.readouterr()
        assert run(["backup", f"{tmp_path}/{name}", *data]) != Exit.OK
        assert problem in capsys.readouterr().err
    assert run(["backup", "/dev/full", *data]) == Exit.ERROR
    (tmp_path / "full.tar").symlink_to("/dev/full")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["data", "full.tar", "monday", "monday.tar"]


def test_invalid_backups_and_restores_fail_and_leave_no_files(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    data = ["--data-dir", f"{tmp_path}/none"]
    assert run(["backup", f"{tmp_path}/a.tar", *data, "--previous", "x"]) == Exit.USAGE
    assert run(["backup", f"{tmp_path}/a.tar", *data]) == Exit.ERROR
    assert run(["backup", f"{tmp_path}/a", *data]) == Exit.ERROR
    assert run(["restore", f"{tmp_path}/a", *data]) == Exit.NOT_FOUND
    assert list(tmp_path.iterdir()) == []
