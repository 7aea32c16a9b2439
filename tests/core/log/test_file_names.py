"""Names of files and directories."""

from __future__ import annotations

import pytest

from moldau.core.log import file_names


@pytest.mark.parametrize(
    ("name", "found"),
    [
        ("orders-0", ("orders", 0)),
        ("a.b_c-d-12", ("a.b_c-d", 12)),
        ("__cluster_metadata-0", ("__cluster_metadata", 0)),
        ("orders", None),
        ("orders-", None),
        ("-1", None),
        ("orders-x", None),
        ("orders-0-stray", None),
        ("orders-0.0123456789abcdef0123456789abcdef-delete", None),
        ("or/ders-0", None),
    ],
)
def test_only_valid_partition_directory_names_are_parsed(name: str, found: tuple[str, int] | None) -> None:
    assert file_names.parse_partition_directory(name) == found


def test_a_partition_directory_is_found_again() -> None:
    assert file_names.parse_partition_directory(file_names.partition_directory("a-1", 7)) == ("a-1", 7)


def test_deleted_directories_are_told_apart_and_fit() -> None:
    name = file_names.deleted_directory("t" * 249, 3, bytes(16))
    assert len(name) == file_names.NAME_MAX
    assert file_names.is_deleted_directory(name)
    assert file_names.is_deleted_directory(file_names.deleted_directory("orders", 0, bytes(range(16))))
    assert not file_names.is_deleted_directory("orders-0")
    assert not file_names.is_deleted_directory("orders-delete")


def test_segment_file_names_are_formatted_and_parsed() -> None:
    assert file_names.segment_file(42, file_names.LOG_SUFFIX) == "00000000000000000042.log"
    assert file_names.parse_segment_file("00000000000000000042.timeindex") == (42, ".timeindex")
    assert file_names.parse_segment_file("42.log") is None
    assert file_names.parse_segment_file("00000000000000000042.log.deleted") is None
    assert file_names.parse_segment_file("leader-epoch-checkpoint") is None
