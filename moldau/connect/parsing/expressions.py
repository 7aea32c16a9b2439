"""Parses lines with a user's regular expressions or grok patterns. The first one that matches counts."""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from moldau.connect.parsing.common_fields import TYPES, CommonFields, typed
from moldau.connect.parsing.grok_library import LIBRARY
from moldau.connect.parsing.parsed_line import LineParser, ParsedLine
from moldau.connect.parsing.severity import without_colours
from moldau.connect.patterns import Match, Pattern
from moldau.connect.settings import BadSettings

_GROK, _DEFINITIONS = "parser.grok", "parser.grok.definitions"
_LONGEST_EXPANSION = 200_000  # definitions that each use the previous one twice would fill the memory
_DEEPEST_EXPANSION = 50
_GROK_TOKEN = re.compile(
    r"%\{(?P<pattern>\w+)(?::(?P<field>[^:{}]*)(?::(?P<type>[^{}]*))?)?\}"
    r"|\(\?P?<(?![=!])(?P<group>[^<>]+)>|(?:\\k<|\(\?P=)(?P<reference>[^<>()]+)[>)]"
    r"|\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|(?P<malformed>%\{)"
)


class Expression(NamedTuple):
    """`fields` raises ValueError for a text that does not have its field's type."""

    find: Callable[[str], Match | None]
    fields: Callable[[Match], dict[str, Any]]


def expression_parser(expressions: Sequence[Expression], common: CommonFields) -> LineParser:
    """The parser raises PatternTimeout."""

    def parse(line: str) -> ParsedLine | None:
        for find, fields_of in expressions:
            if (found := find(line)) is not None:
                try:
                    fields = fields_of(found)
                except ValueError:
                    continue
                return common.extract(fields, line)
        return None

    return lambda line: parse(without_colours(line)) or parse(line) if "\x1b" in line else parse(line)


def regular_expression(setting: str, source: str, timeout_ms: int) -> Expression:
    """It matches from the start of the line. Raises BadSettings."""
    return Expression(Pattern(setting, source, timeout_ms, re.DOTALL).match, lambda found: found.groupdict())


def grok_definitions(lines: Sequence[str]) -> dict[str, str]:
    """The library, plus lines of the form `NAME pattern`. Raises BadSettings."""
    known = dict(LIBRARY)
    for line in lines:
        if found := re.fullmatch(r"(\w+)\s+(.+)", line):
            known[found[1]] = found[2]
        elif not line.startswith("#"):
            raise BadSettings({_DEFINITIONS: f"each line must be a name, a space and a pattern, but one is {line!r}"})
    return known


def grok_expression(source: str, known: Mapping[str, str], timeout_ms: int) -> Expression:
    """It matches anywhere in the line, as in Logstash. Raises BadSettings."""
    expansion = _Expansion(known)
    pattern = Pattern(_GROK, expansion.of(source, ()), timeout_ms)
    captures = [(pattern.groupindex[group] - 1, *field) for group, field in expansion.fields.items()]
    if not captures:
        raise BadSettings({_GROK: f"{source} names no field; an example is %{{IP:client}} %{{GREEDYDATA:message}}"})

    def fields_of(found: Match) -> dict[str, Any]:
        texts, fields = found.groups(), dict[str, Any]()
        for index, name, kind in captures:
            if fields.get(name) is None:  # alternatives may name the same field
                fields[name] = typed(texts[index], kind)
        return fields

    return Expression(pattern.search, fields_of)


class _Expansion:
    """Turns grok into a regular expression. Groups get generated names, because those of fields need not be valid."""

    def __init__(self, known: Mapping[str, str]) -> None:
        self.fields: dict[str, tuple[str, str]] = {}  # the name and the type, by group
        self._known = known
        self._size = 0

    def of(self, source: str, within: tuple[str, ...]) -> str:
        self._size += len(source)
        if self._size > _LONGEST_EXPANSION or len(within) > _DEEPEST_EXPANSION:
            raise BadSettings({_GROK: "the pattern is too large once its definitions are inserted; simplify them"})
        return _GROK_TOKEN.sub(lambda token: self._token(token, within), source)

    def _token(self, token: re.Match[str], within: tuple[str, ...]) -> str:
        if token["malformed"]:
            raise BadSettings({_GROK: f"expected %{{NAME:field:type}} at {token.string[token.start() :][:40]!r}"})
        if token["group"]:
            name, _, kind = token["group"].partition(":")
            return self._opening(name, kind)
        if token["reference"]:
            groups = [group for group, (name, _) in self.fields.items() if name == token["reference"]]
            return f"(?P={groups[-1]})" if groups else token[0]
        name = token["pattern"]
        if name is None:
            return token[0]
        if name in within:
            raise BadSettings({_DEFINITIONS: f"{name} is defined by itself: {' -> '.join((*within, name))}"})
        if name not in self._known:
            close = difflib.get_close_matches(name.upper(), self._known, 1)
            hint = f"did you mean {close[0]}? Otherwise define" if close else "define"
            raise BadSettings({_GROK: f"unknown pattern {name}; {hint} it in {_DEFINITIONS}"})
        opening = self._opening(token["field"], token["type"]) if token["field"] else "(?:"
        return f"{opening}{self.of(self._known[name], (*within, name))})"

    def _opening(self, name: str, kind: str | None) -> str:
        if kind and kind not in TYPES:
            raise BadSettings({_GROK: f"unknown type {kind} of the field {name}; use one of {', '.join(TYPES)}"})
        group = f"g{len(self.fields)}"
        self.fields[group] = name.strip("[]").replace("][", "."), kind or "string"
        return f"(?P<{group}>"
