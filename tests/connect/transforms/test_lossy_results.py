"""Where a transform loses data as Java's does, it warns and counts."""

from __future__ import annotations

from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import pytest

from moldau.connect.transforms import Record
from tests.support.apps.log_transforms import chain_of

CAST = "Cast$Value"
TIMES = "TimestampConverter$Value"
PARSE = {"target.type": "unix", "format": "yyyy-MM-dd HH:mm:ss.SSSSSS"}
EVENT = {"before": None, "after": None, "source": {}}


@pytest.mark.parametrize(
    ("kind", "settings", "lossy", "exact"),
    [
        (CAST, {"spec": "int8"}, [300, -129.0, Decimal(128), float("nan")], [127, -128.9, Decimal("1.5"), "7", True]),
        (CAST, {"spec": "int64"}, [1 << 63, 1e19], [(1 << 63) - 1, 1e18]),
        (CAST, {"spec": "float32"}, [1e39, "1e39"], [0.1, float("inf"), float("nan")]),
        (CAST, {"spec": "boolean"}, ["yes", "1"], ["TRUE", "false", 0, 2]),
        (CAST, {"spec": "boolean"}, [0.5], [1.5, 0.0]),
        (CAST, {"spec": "string"}, [date(1969, 7, 20)], [date(1970, 1, 2), 1]),
        (TIMES, PARSE, ["2026-02-29 10:00:00.000", "2026-13-01 10:00:00.000"], ["2024-02-29 23:59:59.999"]),
        (TIMES, PARSE, ["2026-01-01 10:00:00.123456", "2026-01-01 10:00:00.5"], ["2026-01-31 10:00:00.000000"]),
        (TIMES, PARSE, ["2026-01-01 10:00:00.000+02:00"], ["2026-01-01 10:00:00.000 "]),
        (
            TIMES,
            {"target.type": "Timestamp", "unix.precision": "microseconds"},
            [1001, datetime(2026, 1, 1, microsecond=1, tzinfo=UTC)],
            [1000],
        ),
        ("InsertHeader", {"header": "h", "value.literal": "007"}, [1], []),
        ("InsertHeader", {"header": "h", "value.literal": "7"}, [], [1]),
        ("Flatten$Value", {}, [{"a.b": 1, "a": {"b": 2}}], [{"a.b": 1, "a": {"c": 2}}]),
        ("ExtractNewRecordState", {}, [EVENT | {"op": "t"}], [EVENT | {"op": "c", "after": {"id": 1}}]),
    ],
)
def test_a_lossy_result_is_counted_and_warned_of_once(
    kind: str, settings: dict[str, str], lossy: list[Any], exact: list[Any], caplog: pytest.LogCaptureFixture
) -> None:
    chain = chain_of(kind, settings)
    for values, count in (exact, 0), (lossy * 2, 2 * len(lossy)):
        assert not chain.apply([Record("t", value) for value in values]).rejected
        assert chain.counts["transforms.t.lossy_results"] == count
        assert caplog.text.count("as in Java") == min(count, 1)


def test_a_rename_that_replaces_a_field_is_warned_of(caplog: pytest.LogCaptureFixture) -> None:
    chain = chain_of("ReplaceField$Value", {"renames": "a:b"})
    for value, warnings in ({"a": 1, "c": 2}, 0), ({"a": 1, "b": 2}, 1):
        chain.apply([Record("t", value)])
        assert caplog.text.count("only one of two fields") == warnings
