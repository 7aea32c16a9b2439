"""Messages for users: short pieces of what they wrote, and no traceback for endless types."""

import pytest

from moldau.serialization.schemas.errors import SchemaError, excerpt, limit_recursion


def test_an_excerpt_is_one_short_line() -> None:
    assert excerpt("a\n\x1b[31mb") == "a  [31mb"
    assert excerpt("x" * 100, 10) == "xxxxxxx..."
    assert excerpt({"a": 1}) == "{'a': 1}"


def test_endless_recursion_is_an_error_of_the_schema() -> None:
    @limit_recursion
    def endless(depth: int) -> int:
        return endless.__wrapped__(depth + 1)

    with pytest.raises(SchemaError, match="nested too deeply"):
        endless(0)
