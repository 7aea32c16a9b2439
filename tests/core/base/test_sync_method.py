"""When syncfs is trusted, and what is said about it."""

from __future__ import annotations

import pytest

from moldau.core.base.sync_method import NEVER, choose_sync_method


@pytest.mark.parametrize(
    ("file_system", "kernel_reports", "asked", "files_max", "overruled"),
    [
        ("ext4", True, "auto", 7, False),
        ("xfs", True, "auto", 7, False),
        ("btrfs", True, "syncfs", 0, False),
        ("ext4", True, "fdatasync", NEVER, False),
        ("ext4", False, "auto", NEVER, False),
        ("ext4", False, "syncfs", NEVER, True),
        ("overlay", True, "auto", NEVER, False),
        ("fuse.sshfs", True, "syncfs", NEVER, True),
        ("fuseblk", True, "auto", NEVER, False),
        ("nfs4", True, "auto", NEVER, False),
        ("", True, "auto", NEVER, False),
    ],
)
def test_the_sync_method_depends_on_the_file_system_and_the_kernel(
    file_system: str, kernel_reports: bool, asked: str, files_max: int, overruled: bool
) -> None:
    method = choose_sync_method(file_system, kernel_reports=kernel_reports, asked=asked, files_max=7)
    assert (method.files_max, method.overruled) == (files_max, overruled)


@pytest.mark.parametrize(
    ("file_system", "asked", "files_max", "text"),
    [
        ("ext4", "auto", 1, "syncfs for more than one changed file, because ext4 supports it"),
        ("xfs", "auto", 20, "syncfs for more than 20 changed files, because xfs supports it"),
        ("ext4", "syncfs", 1, "syncfs, because moldau.log.sync.method says so"),
        (
            "overlay",
            "auto",
            1,
            "fdatasync of each file, because the faster syncfs needs one of ext4, xfs, btrfs, not overlay",
        ),
    ],
)
def test_the_sync_method_states_why_it_was_chosen(file_system: str, asked: str, files_max: int, text: str) -> None:
    assert str(choose_sync_method(file_system, kernel_reports=True, asked=asked, files_max=files_max)) == text
