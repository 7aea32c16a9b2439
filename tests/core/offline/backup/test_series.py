"""The last backups in one folder."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from moldau.core.base.errors import StorageError
from moldau.core.offline.backup.series import BackupSeries
from moldau.core.offline.backup.targets import MANIFEST

DAY_S = 86400.0


def test_keep_deletes_only_the_oldest_backups(tmp_path: Path) -> None:
    (tmp_path / "notes").mkdir()
    with BackupSeries(f"{tmp_path}/backups") as series:
        assert series.newest() is None
        for day in range(4):
            os.makedirs(series.next(day * DAY_S))
            Path(series.next(day * DAY_S), MANIFEST).touch()
        os.makedirs(series.next(4 * DAY_S))  # one that was killed
        os.makedirs(f"{tmp_path}/backups/by hand")
        series.remove_unfinished()
        assert series.newest() == f"{tmp_path}/backups/1970-01-04T000000Z"
        assert series.keep(2) == 2
        assert series.keep(2) == 0
    names = sorted(os.listdir(tmp_path / "backups"))
    assert names == ["1970-01-03T000000Z", "1970-01-04T000000Z", "by hand"]


def test_a_second_backup_in_the_same_folder_is_rejected(tmp_path: Path) -> None:
    with BackupSeries(str(tmp_path)), pytest.raises(StorageError, match="another backup is running"):
        BackupSeries(str(tmp_path))
    BackupSeries(str(tmp_path)).close()
