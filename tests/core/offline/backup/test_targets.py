"""Folders and archives that take a backup."""

from __future__ import annotations

import io
import os
import tarfile
from pathlib import Path

import pytest

from moldau.core.base.errors import StorageError
from moldau.core.offline.backup.staging_area import BackupFile
from moldau.core.offline.backup.targets import MANIFEST, FolderTarget, TarTarget, copy_file, tar_files


def test_a_folder_shares_what_never_changes_and_copies_the_rest(tmp_path: Path) -> None:
    (tmp_path / "closed").write_bytes(b"closed")
    (tmp_path / "open").write_bytes(b"open and more")
    target = FolderTarget(str(tmp_path / "backup"))
    assert target.add(BackupFile("orders-0/a.log", str(tmp_path / "closed"), 6, settled=True)) == 6
    assert target.add(BackupFile("orders-0/b.log", str(tmp_path / "open"), 4)) == 4
    target.write("meta.properties", b"version=1\n")
    target.finish(b"{}")
    made = tmp_path / "backup"
    assert (made / "orders-0/a.log").samefile(tmp_path / "closed")
    assert (made / "orders-0/b.log").read_bytes() == b"open"
    assert (made / MANIFEST).read_bytes() == b"{}"
    assert target.copied == 4


def test_closed_segments_come_from_an_earlier_backup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    source = tmp_path / "closed"
    source.write_bytes(b"closed")
    piece = BackupFile("orders-0/a.log", str(source), 6, settled=True)
    link = os.link

    def elsewhere(origin: str, target: str) -> None:
        if origin == str(source):
            raise OSError(18, "Invalid cross-device link")
        link(origin, target)

    monkeypatch.setattr(os, "link", elsewhere)
    first = FolderTarget(str(tmp_path / "monday"))
    first.add(piece)
    first.finish(b"{}")
    second = FolderTarget(str(tmp_path / "tuesday"), previous=str(tmp_path / "monday"))
    second.add(piece)
    assert (first.copied, second.copied) == (6, 0)
    source.write_bytes(b"others")  # another segment of that name
    os.utime(source, (1, 1))
    third = FolderTarget(str(tmp_path / "wednesday"), previous=str(tmp_path / "monday"))
    third.add(piece)
    assert (tmp_path / "wednesday/orders-0/a.log").read_bytes() == b"others"


def test_a_target_must_be_empty_and_discard_removes_it(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"x")
    with pytest.raises(StorageError, match="is not empty"):
        FolderTarget(str(tmp_path))
    with pytest.raises(StorageError, match="is not a backup"):
        FolderTarget(str(tmp_path / "new"), previous=str(tmp_path))
    target = FolderTarget(str(tmp_path / "new"))
    target.write("a/b", b"x")
    target.write("c", b"x")
    target.discard()
    assert not (tmp_path / "new").exists()


def test_an_archive_holds_plain_files(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"content")
    os.link(tmp_path / "file", tmp_path / "other")
    stream = io.BytesIO()
    target = TarTarget(stream)
    for name in ("a.log", "b.log"):
        target.add(BackupFile(f"orders-0/{name}", str(tmp_path / "file"), 4))
    target.finish(b"{}")
    stream.seek(0)
    found = {name: file.read() for name, file in tar_files(stream)}
    assert found == {"orders-0/a.log": b"cont", "orders-0/b.log": b"cont", MANIFEST: b"{}"}


@pytest.mark.parametrize("name", ["../outside", "/etc/passwd"])
def test_archive_paths_outside_the_target_are_rejected(name: str) -> None:
    stream = io.BytesIO()
    with tarfile.open(fileobj=stream, mode="w") as tar:
        tar.addfile(tarfile.TarInfo(name))
    stream.seek(0)
    with pytest.raises(StorageError, match="does not belong"):
        list(tar_files(stream))


def test_a_file_that_is_not_an_archive_is_rejected() -> None:
    with pytest.raises(StorageError, match="Not a complete tar archive"):
        list(tar_files(io.BytesIO(b"no archive" * 100)))


def test_a_source_that_became_shorter_is_noticed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "file").write_bytes(b"abc")
    with pytest.raises(StorageError, match="only 3 of 5 bytes"):
        copy_file(str(tmp_path / "file"), str(tmp_path / "copy"), 5)
    monkeypatch.delattr(os, "copy_file_range", raising=False)
    copy_file(str(tmp_path / "file"), str(tmp_path / "plain"), 2)
    assert (tmp_path / "plain").read_bytes() == b"ab"
