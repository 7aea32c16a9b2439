"""Rotated files have their family's name in them, and their age."""

from __future__ import annotations

import pytest

from moldau.connect.files.rotations.rotation_names import oldest_first, original_path


@pytest.mark.parametrize(
    ("path", "family"),
    [
        ("/log/app.log", "/log/app.log"),
        ("/log/app.log.1", "/log/app.log"),
        ("/log/app.log.2.gz", "/log/app.log"),
        ("/log/app.log-20261124", "/log/app.log"),
        ("/log/app.log.2026-11-24", "/log/app.log"),
        ("/log/app.old", "/log/app"),
        ("/log/app.log-2026112414.backup", "/log/app.log"),  # logrotate moved what the program had just created
        ("/log/postgresql-15-main.log", "/log/postgresql-15-main.log"),
        ("/log/1", "/log/1"),
        ("/log/data.gz", "/log/data.gz"),
        ("/log/.1", "/log/.1"),
        ("/log/v1.2345", "/log/v1.2345"),
    ],
)
def test_a_rotated_name_maps_to_its_original_path(path: str, family: str) -> None:
    assert original_path(path) == family


def test_older_names_come_first() -> None:
    by_number = dict.fromkeys(["/a.log.1", "/a.log.10", "/a.log.2.gz"], 0)
    assert oldest_first(by_number, trust_times=False) == ["/a.log.10", "/a.log.2.gz", "/a.log.1"]
    by_date = {"/a.log-20261124": 1, "/a.log-20261123": 2}
    assert oldest_first(by_date, trust_times=True) == ["/a.log-20261123", "/a.log-20261124"]
