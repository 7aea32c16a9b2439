"""Which values are change events, and which only resemble them."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.serialization.changes.wrappers import is_envelope, is_table_change, names_connector, unwrapped_key

SOURCE = {"connector": "postgresql"}
ROW = {"id": 1}


@pytest.mark.parametrize(
    "event",
    [
        *({"op": operation, "source": SOURCE, "before": None, "after": ROW} for operation in "cru"),
        {"op": "d", "source": SOURCE, "before": ROW},
        {"op": "t", "source": SOURCE},
        {"op": "c", "source": {}, "after": ROW},
    ],
)
def test_changed_rows_and_truncates_are_table_changes(event: dict[str, Any]) -> None:
    assert is_envelope(event)
    assert is_table_change(event)
    assert names_connector(event) == bool(event["source"])


@pytest.mark.parametrize("fields", [{"op": "m", "message": {}}, {"op": "d"}, {"op": "i", "after": ROW}])
def test_other_envelopes_are_not_table_changes(fields: dict[str, Any]) -> None:
    assert is_envelope(fields | {"source": SOURCE})
    assert not is_table_change(fields | {"source": SOURCE})


@pytest.mark.parametrize(
    "value",
    [
        None,
        {"id": 1, "op": "d"},
        {"op": "t", "source": {"host": "web-1"}},
        {"op": "u", "source": "web", "before": 1, "after": 2},
        {"op": 1, "source": SOURCE, "after": ROW},
    ],
)
def test_ordinary_values_are_not_events(value: object) -> None:
    assert not any(check(value) for check in (is_envelope, is_table_change, names_connector))


def test_only_a_schema_of_json_converter_is_removed() -> None:
    assert unwrapped_key({"schema": {"type": "struct"}, "payload": ROW}) == ROW
    assert unwrapped_key({"schema": None, "payload": ROW}) == ROW
    assert unwrapped_key({"schema": "public", "id": 1}) == {"schema": "public", "id": 1}


def test_a_topic_that_is_declared_to_hold_changes_needs_no_rows_or_connector_in_an_envelope() -> None:
    assert is_envelope({"op": "t", "source": {}}, is_expected=True)
    assert not is_envelope({"op": "t", "source": "web"}, is_expected=True)
