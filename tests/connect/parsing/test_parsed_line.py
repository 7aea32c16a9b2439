"""The JSON of a parsed line."""

from __future__ import annotations

from moldau.connect.parsing.parsed_line import ParsedLine, value_of


def test_the_common_fields_come_first_and_keep_their_names() -> None:
    value = value_of(ParsedLine(5, None, "ERROR: it failed", {"file": "app.py", "n": 1}), {"file": "/log"}, 9)
    assert list(value.items()) == [
        ("timestamp", 5),
        ("severity", "error"),
        ("message", "ERROR: it failed"),
        ("file", "/log"),
        ("file_", "app.py"),
        ("n", 1),
    ]


def test_a_line_without_a_time_has_that_of_its_reading() -> None:
    assert (
        value_of(ParsedLine(timestamp=None, severity="info", message="", fields={}), {"file": "/log"}, 9)["timestamp"]
        == 9
    )
    assert (
        value_of(ParsedLine(timestamp=None, severity="info", message="", fields={}), {}, 9)["timestamp_missing"] is True
    )


def test_the_envelope_supplies_what_the_line_lacks() -> None:
    expected = {"timestamp": 7, "severity": "error", "message": "x"}
    assert (
        value_of(
            ParsedLine(timestamp=None, severity=None, message="x", fields={}),
            own={},
            read_ms=9,
            time_ms=7,
            severity="error",
        )
        == expected
    )
    assert value_of(ParsedLine(7, "error", "x", {}), own={}, read_ms=9, time_ms=8, severity="info") == expected


def test_a_renamed_field_replaces_no_other() -> None:
    value = value_of(ParsedLine(5, "info", "", {"pod": 1, "pod_": 2}), {"pod": "web"}, 9)
    assert (value["pod"], value["pod_"], value["pod__"]) == ("web", 2, 1)
