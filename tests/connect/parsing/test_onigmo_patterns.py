"""Patterns of Logstash and Fluent Bit match as they do there, and those written for Python as before."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from moldau.connect.files.source import FileSource
from moldau.connect.patterns import Pattern
from moldau.connect.settings import BadSettings
from moldau.connect.testing import MemoryTopics
from tests.support.line_parsers import parser_of
from tests.support.scale import prove_after_first

ENTRY = "# Start 7\n# User ann\n# Took 2.5\nSELECT 1;"
# The expression, a text, and the group `it` as Ruby 4.0 finds it.
AS_IN_RUBY = [
    (r"(?<it>[[:alpha:]]+)", "12 Jiří!", "Jiří"),
    (r"(?<it>[^[:space:][:digit:]]+)", " 1a-b2", "a-b"),
    (r"(?<it>[[:^upper:]]+)", "ABcd", "cd"),
    (r"(?<it>\p{Lu}\P{Lu}\p{^Alnum})", "aŽb-", "Žb-"),
    (r"(?<it>[a-z&&[^aeiou]]+)", "aebcda", "bcd"),
    (r"(?<it>[a[0-9]]+)", "-a1]", "a1"),
    (r"(?<it>[\w.-]+)", " a-b.c ", "a-b.c"),
    (r"(?<it>\h+)\z", "xfF0", "fF0"),
    (r"(?<it>b)\Z", "ab\n", "b"),
    (r"a\R(?<it>b)", "a\r\nb", "b"),
    (r"\e\u{41}(?<it>\x42)", "\x1bAB", "B"),
    (r"^(?<it>b)$", "a\nb\nc", "b"),
    (r"a(?<it>.*)", "ab\nc", "b"),
    (r"(?m)a(?<it>.*)", "ab\nc", "b\nc"),
    (r"(?<it>a(?i)b|c)", "C aC", "aC"),
    ("(?x) (?<it>a [ ] b) # a comment", "a b", "a b"),
    (r"^(?<it>\d{1,2}+)$", "12345", "12345"),
    (r"^(?<it>a{2}?b)", "b", "b"),
    (r"(?'it'.)\k'it'", "abb", "b"),
    (r"(?<it>a)|(?<it>b)", "b", "b"),
    (r"^(?<it>\S+)$", "a\xa0b", "a\xa0b"),
]


def parsed(parser: str, source: str, text: str, syntax: str = "auto") -> tuple[str, dict[str, Any]] | None:
    line = parser_of({"parser": parser, f"parser.{parser}": source, "parser.regex.syntax": syntax}).parse(text)
    return line and (line.message, line.fields)


@pytest.mark.essential
@pytest.mark.parametrize("syntax", prove_after_first(["auto", "onigmo"]))
@pytest.mark.parametrize(("source", "text", "group"), AS_IN_RUBY)
def test_an_expression_matches_as_in_ruby(source: str, text: str, group: str, syntax: str) -> None:
    assert parsed("regex", source, text, syntax)[1] == {"it": group}


@pytest.mark.parametrize(
    ("parser", "source", "fields"),
    [
        ("grok", "(?m)^# Start .*# Took %{NUMBER:took}", {"took": "2.5"}),
        ("grok", "^# User %{WORD:user}$", {"user": "ann"}),
        ("grok", "^# Start %{GREEDYDATA:all}", {"all": ENTRY[8:]}),
        ("grok", r"^# [[:alpha:]]+ %{INT:n:int}\R", {"n": 7}),
        ("regex", r"# Start .*\n.*\n# Took (?<took>[\d.]+)", {"took": "2.5"}),
        ("regex", r"# Start .*\n# Took (?P<took>[\d.]+)", {"took": "2.5"}),
        ("regex", r"^# Start (?<n>\d+)(?:\n# User (?<user>.*))?", {"n": "7", "user": "ann"}),
        ("regex", r"/^# START.*(?<sql.verb>SELECT)/mi", {"sql.verb": "SELECT"}),
    ],
)
def test_a_pattern_sees_all_lines_of_a_record(parser: str, source: str, fields: dict[str, Any]) -> None:
    assert parsed(parser, source, ENTRY) == (ENTRY, fields)


def test_text_outside_the_match_is_kept() -> None:
    assert parsed("regex", "^# User (?<message>.*)", ENTRY) == ("# Start 7\nann\n# Took 2.5\nSELECT 1;", {})
    assert parsed("regex", "said: (?<message>.*)", "ann said: hi") == ("hi", {"rest": "ann"})


@pytest.mark.parametrize(
    ("parser", "source", "text", "fields"),
    [
        ("grok", "said: %{GREEDYDATA:message}", "web-7 ann said: hi", {"rest": "web-7 ann"}),
        ("grok", "<%{WORD:message}>", "ann <hi> again", {"rest": "ann again"}),
        ("regex", r"<(?P<message>\w+)>", "<hi> again", {"rest": "again"}),
        ("grok", "<%{WORD:message}>", " <hi> ", {}),
    ],
)
def test_text_around_a_message_is_the_rest(parser: str, source: str, text: str, fields: dict[str, Any]) -> None:
    assert parsed(parser, source, text) == ("hi", fields)


@pytest.mark.parametrize(
    ("source", "text", "fields"),
    [
        ("%{WORD:a} %{WORD:a} %{WORD:a}", "x y z", {"a": "x", "a_": "y", "a__": "z"}),
        ("%{WORD:a} %{WORD:a} %{WORD:a_}", "x y z", {"a": "x", "a__": "y", "a_": "z"}),
        ("%{WORD:a} %{WORD:a}", "x x", {"a": "x"}),
        ("%{WORD:a:int} %{WORD:a:int} %{WORD:a:int}", "1 2 z", {"a": 1, "a_": 2, "a__": "z"}),
    ],
)
def test_a_field_that_occurs_twice_keeps_both_values(source: str, text: str, fields: dict[str, Any]) -> None:
    assert parsed("grok", source, text) == (text, fields)


def test_a_definition_has_the_syntax_of_logstash() -> None:
    settings = {"parser": "grok", "parser.grok": "%{ID:id} %{URI:to}", "parser.grok.definitions": r"ID (?i)x\h+"}
    assert parser_of(settings).parse("X1f http://a@b/c").fields == {"id": "X1f", "to": "http://a@b/c"}


@pytest.mark.parametrize(
    "source", [r"(?<a>x)\g<a>", r"a\K(?<b>b)", r"(?<a>\p{Han})", "(?<a>(?~b))", "(?<a>[[:wide:]])"]
)
@pytest.mark.parametrize("parser", ["regex", "grok"])
def test_unsupported_syntax_is_rejected(parser: str, source: str) -> None:
    with pytest.raises(BadSettings, match=rf"parser\.{parser}: .*(not supported|unknown class)"):
        parsed(parser, source, "")


@pytest.mark.parametrize(
    ("parser", "source", "text", "result"),
    [
        ("regex", r"(?<user>\w+) (?<message>.*)", "Jiří left", ("left", {"user": "Jiří"})),
        ("regex", r"[^[]+\[(?<message>[^]]*)\]", "a [b]", ("b", {})),
        ("regex", r"/(?<message>\w+)/", "/api/ x", ("api", {"rest": "x"})),
        ("regex", r"(?P<user>[a-z]+): ", "7 ann: hi", None),
        (
            "grok",
            r"\[%{GREEDYDATA:thread}\] %{GREEDYDATA:message}",
            "[a] b\n at [c] d",
            ("b\n at [c] d", {"thread": "a"}),
        ),
    ],
)
def test_patterns_written_for_python_match_as_before(parser: str, source: str, text: str, result: Any) -> None:
    assert parsed(parser, source, text) == result


def test_the_setting_decides_where_both_readings_match() -> None:
    syntaxes = ("python", "auto", "onigmo")
    assert [parsed("regex", r"(?<a>\w+)", "Jiří", syntax)[1]["a"] for syntax in syntaxes] == ["Jiří", "Jiří", "Ji"]
    assert [parsed("grok", "a%{GREEDYDATA:b}", "a\nb", syntax)[1]["b"] for syntax in syntaxes] == ["", "\nb", "\nb"]


def test_patterns_of_transforms_have_posix_classes() -> None:
    assert Pattern("p", r"key=[[:alnum:]_]+\[[:]").sub("*", "a key=x_1[: b") == "a * b"


@pytest.mark.parametrize("start", ["^%{TIMESTAMP_ISO8601} ", r"/^\d{4}-/", "^[[:digit:]]{4}", r"^\h{4}", "/api/"])
def test_a_record_may_start_with_such_a_pattern(tmp_path: Path, start: str) -> None:
    records = ["2026-11-24 14:49:01 /api/ a\n at api", "2026-11-24 14:49:02 /api/ b"]
    (tmp_path / "a.log").write_text("\n".join([*records, ""]))
    topics = MemoryTopics()
    settings = {"multiline.start": start, "multiline.wait.ms": "0"}
    topics.run(FileSource("c", {"file": str(tmp_path), "topic": "t", **settings}))
    assert [record.value for record in topics.records] == records


@pytest.mark.parametrize(
    ("start", "is_warned_of"),
    [
        (r"/\w+/", True),
        ("/[a-z]+/", True),
        ("/(var|usr)/", True),
        (r"[/]\w+/", False),
        (r"/ \w$/", False),
        (r"/\h$|z\z/", False),
    ],
)
def test_a_start_pattern_keeps_slashes_that_can_match(
    tmp_path: Path, start: str, is_warned_of: bool, caplog: pytest.LogCaptureFixture
) -> None:
    records = ["/var/ a\n see var too", "/usr/ b"]
    (tmp_path / "a.log").write_text("\n".join([*records, ""]))
    topics = MemoryTopics()
    settings = {"multiline.start": start, "multiline.wait.ms": "0"}
    topics.run(FileSource("c", {"file": str(tmp_path), "topic": "t", **settings}))
    assert [record.value for record in topics.records] == records
    assert ("If they are delimiters" in caplog.text) == is_warned_of


def test_a_regex_keeps_slashes_that_can_match_unless_the_syntax_is_set() -> None:
    assert parsed("regex", r"/(?<dir>\w+)/", "x /usr/ b") == ("x /usr/ b", {"dir": "usr"})
    assert parsed("regex", r"/(?<dir>\w+)/", "no path") is None
    assert parsed("regex", r"/(?<dir>\w+)/", "no path", "onigmo") == ("no path", {"dir": "no"})
    assert parsed("regex", r"/^(?<dir>\w+)/", "no path") == ("no path", {"dir": "no"})
