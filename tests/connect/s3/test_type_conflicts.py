"""The S3 sink warns of a field whose types keep query engines from combining Parquet files."""

from typing import Any

import pytest

from moldau.connect.s3.type_conflicts import WARNINGS_MAX
from tests.support.apps.s3_memory import records_of, written

pytestmark = pytest.mark.slow

PARQUET = {"format.class": "ParquetFormat"}


@pytest.mark.parametrize("flush_size", ["1", "100"])
@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ({"id": 1}, "anon", "'f' of topic logs is an object in one file and text in another"),
        ([1], {"id": 1}, "'f' of topic logs is a list in one file and an object in another"),
        ([{"a": 1}], [{"a": [1]}], "'f[].a' of topic logs is a single value in one file and a list in another"),
        ("a", ["a", 1], "'f' of topic logs is text in one file and JSON text in another"),
    ],
)
def test_a_conflicting_field_gets_one_warning(
    first: Any, second: Any, expected: str, flush_size: str, caplog: pytest.LogCaptureFixture
) -> None:
    written(records_of([{"f": first}, {"f": second}] * 2), PARQUET | {"flush.size": flush_size})
    (message,) = caplog.messages
    assert expected in message


@pytest.mark.parametrize(
    ("first", "second"), [(200, "-"), (None, {"a": 1}), ({}, {"a": 1}), (["a"], ["a", 1]), ([], "omitted before")]
)
def test_types_that_duckdb_combines_get_no_warning(first: Any, second: Any, caplog: pytest.LogCaptureFixture) -> None:
    values = [{"id": 1, "f": first}, {"id": 2, "f": second}]
    written(records_of(values), PARQUET | {"flush.size": "1", "parquet.empty.fields": "omit"})
    assert caplog.messages == []


def test_the_warnings_are_bounded(caplog: pytest.LogCaptureFixture) -> None:
    names = [f"{number}{'x' * 1000}" for number in range(WARNINGS_MAX + 5)]
    written(records_of([dict.fromkeys(names, "a"), {name: ["a"] for name in names}]), PARQUET)
    assert len(caplog.messages) == WARNINGS_MAX
    assert max(map(len, caplog.messages)) < 500
    assert caplog.messages[-1].endswith("Further conflicts are not logged")
