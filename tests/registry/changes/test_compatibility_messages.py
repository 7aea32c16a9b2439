"""Reasons in the form of registries, and back for people."""

from __future__ import annotations

from moldau.registry.changes import compatibility_messages
from moldau.serialization.compatibility import plain_lines


def test_reasons_are_formatted_as_messages_and_read_back() -> None:
    reason = 'TYPE_MISMATCH at /fields/0/type: the data has "int", this schema reads string'
    avro = compatibility_messages.format_reason("AVRO", reason, reader="new", writer="old")
    assert avro == (
        "{errorType:'TYPE_MISMATCH', description:'at path '/fields/0/type': the data has 'int', "
        "the new schema reads string', additionalInfo:'/fields/0/type'}"
    )
    other = compatibility_messages.format_reason("JSON", reason, reader="old", writer="new")
    assert other.startswith('{errorType:"TYPE_MISMATCH", description:"at path')
    assert plain_lines([avro, other, *compatibility_messages.old_schema(3, '"int"')]) == [
        "TYPE_MISMATCH: at path '/fields/0/type': the data has 'int', the new schema reads string",
        "TYPE_MISMATCH: at path '/fields/0/type': the data has 'int', the old schema reads string",
        "compared with version 3",
    ]


def test_messages_in_another_form_are_unchanged() -> None:
    assert plain_lines(["Incompatible schema"]) == ["Incompatible schema"]
