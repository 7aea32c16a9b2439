"""From what a form says to a place in a log. Plans on a broker are in `pages/test_group.py`."""

from __future__ import annotations

import pytest

from moldau.client.groups.offset_reset import OffsetChange, ResetStrategy, ResetTarget
from moldau.console.errors import PageError
from moldau.console.forms.offset_reset import KINDS, plan_text, target_of

NOW_MS = 1_700_000_000_000


@pytest.mark.parametrize(
    ("kind", "value", "target"),
    [
        ("earliest", "", ResetTarget(ResetStrategy.EARLIEST)),
        ("latest", "", ResetTarget(ResetStrategy.LATEST)),
        ("time", "2023-11-14T22:13:20", ResetTarget(ResetStrategy.TIME, NOW_MS)),
        ("time", "1700000000000", ResetTarget(ResetStrategy.TIME, NOW_MS)),
        ("ago", "90 min", ResetTarget(ResetStrategy.TIME, NOW_MS - 5_400_000)),
        ("ago", "2d", ResetTarget(ResetStrategy.TIME, NOW_MS - 172_800_000)),
        ("ago", "pt1h", ResetTarget(ResetStrategy.TIME, NOW_MS - 3_600_000)),
        ("shift", "100", ResetTarget(ResetStrategy.SHIFT, 100)),
        ("shift", "-100", ResetTarget(ResetStrategy.SHIFT, -100)),
        ("offset", "17", ResetTarget(ResetStrategy.OFFSET, 17)),
    ],
)
def test_form_fields_become_a_reset_target(kind: str, value: str, target: ResetTarget) -> None:
    assert target_of(kind, value, NOW_MS) == target
    assert kind in KINDS


@pytest.mark.parametrize(
    ("kind", "value"), [("offset", "-1"), ("offset", "latest"), ("ago", "-5"), ("shift", "x"), ("no", "")]
)
def test_an_invalid_reset_field_is_rejected(kind: str, value: str) -> None:
    with pytest.raises(PageError):
        target_of(kind, value, NOW_MS)


def test_a_plan_is_written_as_csv_lines() -> None:
    assert (
        plan_text(
            [OffsetChange("a", partition=0, current=None, new=5), OffsetChange("a", partition=1, current=2, new=7)]
        )
        == "a,0,5\na,1,7"
    )
