"""Backups put back."""

from __future__ import annotations

import errno
import io
import os
from pathlib import Path

import pytest

from moldau.core.base.errors import StorageError
from moldau.core.offline.backup import restore
from moldau.core.offline.backup.creation import back_up
from moldau.core.offline.backup.restore import restore_folder, restore_stream
from moldau.core.offline.backup.targets import MANIFEST, FolderTarget, TarTarget
from tests.support import requirements
from tests.support.brokers.in_process import InProcessBroker


@pytest.fixture
def data(tmp_path: Path) -> list[str]:
    """Two log directories of a stopped broker."""
    found = [f"{tmp_path}/a", f"{tmp_path}/b"]
    with InProcessBroker(tmp_path, settings(found[::-1])):
        pass
    return found


def settings(directories: list[str]) -> dict[str, str]:
    """Of a broker with these; the first has the metadata."""
    return {"log.dirs": ",".join(directories), "metadata.log.dir": directories[0]}


def contents(root: str) -> dict[str, bytes]:
    return {
        str(path.relative_to(root)): path.read_bytes()
        for path in Path(root).rglob("*")
        if path.is_file() and path.name not in (".lock", "moldau-reserve", "moldau-written-point-checkpoint")
        if path.name not in ("moldau-restored", "moldau-new-history")
    }


@pytest.mark.parametrize("archive", [False, True])
def test_each_log_directory_is_restored_to_its_own_target(tmp_path: Path, data: list[str], archive: bool) -> None:
    targets = [f"{tmp_path}/x", f"{tmp_path}/y"]
    if archive:
        with open(tmp_path / "backup.tar", "wb") as writing:
            back_up(data, TarTarget(writing))
        with open(tmp_path / "backup.tar", "rb") as reading:
            restore_stream(reading, targets, targets[0])
    else:
        back_up(data, FolderTarget(f"{tmp_path}/backup"))
        restore_folder(f"{tmp_path}/backup", targets, targets[0])
    assert contents(targets[0]) == contents(data[1])  # that of the metadata
    assert contents(targets[1]) == contents(data[0])


def test_restore_rejects_used_targets_and_incomplete_backups(tmp_path: Path, data: list[str]) -> None:
    backup = f"{tmp_path}/backup"
    back_up(data, FolderTarget(backup))
    with pytest.raises(StorageError, match="overwrites nothing"):
        restore_folder(backup, data, data[0])
    with pytest.raises(StorageError, match="2 log directories"):
        restore_folder(backup, [f"{tmp_path}/x"], f"{tmp_path}/x")
    manifest = Path(backup, MANIFEST)
    whole = manifest.read_text()
    for text, problem in (('{"format": 1', "not usable"), (whole.replace('"format": 1', '"format": 2'), "use a newer")):
        manifest.write_text(text)
        with pytest.raises(StorageError, match=problem):
            restore_folder(backup, [f"{tmp_path}/x"], f"{tmp_path}/x")
    manifest.unlink()
    with pytest.raises(StorageError, match="the backup is incomplete"):
        restore_folder(backup, [f"{tmp_path}/x"], f"{tmp_path}/x")
    assert not (tmp_path / "x").exists()


class Killed(BaseException):
    """Stands for SIGKILL: nothing tidies up."""


def test_a_killed_restore_cannot_be_started_from_and_can_be_repeated(
    tmp_path: Path, data: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    backup = f"{tmp_path}/backup"
    targets = [f"{tmp_path}/x", f"{tmp_path}/y"]
    back_up(data, FolderTarget(backup))
    steps = [0]
    whole = [contents(data[1]), contents(data[0])]

    def killed_at(step: int) -> None:
        """Before a file is moved to its place, which is when a half restore could be taken for a whole one."""
        steps[0] = 0

        def move(source: str, target: str) -> None:
            steps[0] += 1
            if steps[0] == step:
                raise Killed
            os.rename(source, target)

        with monkeypatch.context() as patch:
            patch.setattr(restore.shutil, "move", move)
            patch.setattr(restore, "_clear", lambda _: None if steps[0] else clear(_))
            restore_folder(backup, targets, targets[0])

    clear = restore._clear
    step = 0
    while True:
        step += 1
        try:
            killed_at(step)
        except Killed:
            with pytest.raises(StorageError, match=r"no meta.properties"), InProcessBroker(tmp_path, settings(targets)):
                pass
        else:
            break
    assert step > 5
    assert [contents(target) for target in targets] == whole
    with InProcessBroker(tmp_path, settings(targets)):
        pass


@pytest.mark.slow
def test_a_failed_restore_leaves_nothing(tmp_path: Path, data: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    targets = [f"{tmp_path}/x", f"{tmp_path}/y"]
    archive = io.BytesIO()
    back_up(data, TarTarget(archive))
    for cut in range(1, len(archive.getvalue().rstrip(b"\0")), 997):  # the zeros at the end are padding
        with pytest.raises(StorageError, match=r"Not a complete|is incomplete|no moldau-backup\.json"):
            restore_stream(io.BytesIO(archive.getvalue()[:cut]), targets, targets[0])
    back_up(data, FolderTarget(f"{tmp_path}/backup"))

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(restore, "copy_file", full)
    with pytest.raises(StorageError, match=r"x: No space left on device\. Nothing was restored"):
        restore_folder(f"{tmp_path}/backup", targets, targets[0])
    assert [os.listdir(target) for target in targets] == [[], []]


@pytest.mark.external
def test_files_belong_to_whom_the_directory_belongs_to(tmp_path: Path, data: list[str]) -> None:
    if os.geteuid() != 0:
        requirements.unavailable("root, to change the owner of a file")
    back_up(data, FolderTarget(f"{tmp_path}/backup"))
    targets = [f"{tmp_path}/x", f"{tmp_path}/y"]
    for target in targets:
        os.mkdir(target)
        os.chown(target, 12345, 0)
        Path(target, ".lock").touch()  # `mv *` leaves both
        Path(target, ".kafka_cleanshutdown").write_text("of what was there before")
    restore_folder(f"{tmp_path}/backup", targets, targets[0])
    owners = {path.stat().st_uid for path in Path(targets[0]).rglob("*") if path.name != ".lock"}
    assert owners == {12345}
    assert contents(targets[0]) == contents(data[1])
