"""The key of a view's NULL group is no primary key."""

from types import SimpleNamespace

import pytest

from moldau.connect.sql.sink.row_changes import key_of


def test_the_key_of_a_null_group_is_rejected_but_the_same_text_is_not():
    options = SimpleNamespace(pk_mode="record_key", pk_fields=["g"])
    assert key_of(options, SimpleNamespace(key=r"\N", value={"g": r"\N"})) == {"g": r"\N"}
    with pytest.raises(ValueError, match="coalesce"):
        key_of(options, SimpleNamespace(key=r"\N", value={"g": None}))
