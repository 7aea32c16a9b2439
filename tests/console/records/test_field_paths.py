"""The paths that name a list's columns."""

from types import SimpleNamespace

from moldau.console.records.field_paths import MISSING, parse_path


def test_a_dotted_column_finds_a_flattened_field():
    record = SimpleNamespace(value=SimpleNamespace(value={"user.id": 1, "a.b": 2, "a": {"b": 3}}))
    assert [parse_path(path).of(record) for path in ("user.id", "a.b", "user.name")] == [1, 3, MISSING]
