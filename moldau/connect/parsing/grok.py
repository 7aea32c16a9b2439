"""Expands grok patterns to regular expressions, and turns their matches into fields.

`%{NAME}` matches a named pattern, `%{NAME:field}` captures its text, and `%{NAME:field:type}` also converts the text.
`(?<field>...)` creates a field too, and `[a][b]` names the field `a.b`.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from moldau.connect.onigmo.translation import translated
from moldau.connect.parsing.common_fields import TYPES, typed
from moldau.connect.parsing.grok_library import LIBRARY
from moldau.connect.parsing.parsed_line import renamed
from moldau.connect.patterns import Match, Pattern
from moldau.connect.settings import BadSettings

_DEFINITIONS = "parser.grok.definitions"
# Limits the characters of an expanded pattern. Nested definitions could otherwise grow exponentially and fill the
# memory.
_LONGEST_EXPANSION = 200_000
_DEEPEST_EXPANSION = 50
_GROK_TOKEN = re.compile(
    r"%\{(?P<pattern>\w+)(?::(?P<field>[^:{}]*)(?::(?P<type>[^{}]*))?)?\}"
    r"|\(\?P?<(?![=!])(?P<group>[^<>]+)>|(?:\\k<|\(\?P=)(?P<reference>[^<>()]+)[>)]"
    r"|\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|(?P<malformed>%\{)"
)


def grok_definitions(lines: Sequence[str]) -> dict[str, str]:
    """Return grok's built-in patterns plus the user's `NAME pattern` lines. Raise BadSettings for a bad line."""
    known = dict(LIBRARY)
    for line in lines:
        if definition := re.fullmatch(r"(\w+)\s+(.+)", line):
            known[definition[1]] = definition[2]
        elif not line.startswith("#"):
            raise BadSettings({_DEFINITIONS: f"each line must be a name, a space and a pattern, not {line!r}"})
    return known


class Expansion:
    """Expands a grok pattern to a regular expression, which it stores in `text`.

    Groups get generated names, because field names need not be valid group names. `known` holds the named patterns. If
    it is None, the source is a plain regular expression. `is_onigmo` means that the user's patterns are in Onigmo
    (Ruby) syntax. Built-in patterns are always in Python syntax.

    The constructor raises BadSettings or ValueError for an invalid pattern.
    """

    def __init__(self, setting: str, source: str, known: Mapping[str, str] | None, *, is_onigmo: bool) -> None:
        self.own_sources: list[str] = []  # the pattern's text, and the texts of the user-defined patterns in it
        self.fields: dict[str, tuple[str, str]] = {}  # (field name, type), by regex group name
        self._setting = setting
        self._known = known
        self._is_onigmo = is_onigmo
        self._size = 0
        self.text = self._expanded(source, ())

    def field_reader(self, pattern: Pattern) -> Callable[[Match], dict[str, Any]]:
        """Return a function that extracts the typed fields from a match of `pattern`, the compiled expansion.

        The function raises ValueError if a value does not have its field's type.
        """
        captures = [(pattern.groupindex[group] - 1, *field) for group, field in self.fields.items()]
        names = {name for name, _ in self.fields.values()}

        def fields_of(match: Match) -> dict[str, Any]:
            """Return a match's fields.

            If the pattern captures two different values for one field, the second is stored as `NAME_`.
            """
            texts = match.groups()
            fields = dict[str, Any]()
            for index, name, kind in captures:
                if fields.get(name) is None:  # alternatives may name the same field
                    fields[name] = texts[index] if kind == "string" else typed(texts[index], kind)
                elif texts[index] and (value := _further_value(texts[index], kind)) != fields[name]:
                    fields |= renamed({name: value}, names.union(fields))
            return fields

        return fields_of

    def _expanded(self, source: str, within: tuple[str, ...]) -> str:
        """Return `source` with its named patterns expanded. `within` has the names that are being expanded."""
        self._size += len(source)
        if self._size > _LONGEST_EXPANSION or len(within) > _DEEPEST_EXPANSION:
            raise self._invalid("the pattern is too large once its definitions are inserted; simplify them")
        if not within or LIBRARY.get(within[-1]) != source:
            self.own_sources.append(source)
            if self._is_onigmo:
                source = translated(source, is_grok=self._known is not None)
        return _GROK_TOKEN.sub(lambda token: self._token(token, within), source)

    def _token(self, token: re.Match[str], within: tuple[str, ...]) -> str:
        """Return the regular expression for one grok token: a named pattern, a named group or a reference.

        Other tokens are returned unchanged. Raise BadSettings for a malformed, unknown or recursive pattern.
        """
        if self._known is None and token[0].startswith("%"):
            return token[0]
        if token["malformed"]:
            raise self._invalid(f"expected %{{NAME:field:type}} at {token.string[token.start() :][:40]!r}")
        if token["group"]:
            name, _, kind = token["group"].partition(":")
            return self._opening(name, kind)
        if token["reference"]:
            groups = [group for group, (name, _) in self.fields.items() if name == token["reference"]]
            return f"(?P={groups[-1]})" if groups else token[0]
        name = token["pattern"]
        if name is None or self._known is None:
            return token[0]
        if name in within:
            raise BadSettings({_DEFINITIONS: f"{name} refers to itself: {' -> '.join((*within, name))}"})
        if name not in self._known:
            close = difflib.get_close_matches(name.upper(), self._known, 1)
            hint = f"did you mean {close[0]}? Otherwise define" if close else "define"
            raise self._invalid(f"unknown pattern {name}; {hint} it in {_DEFINITIONS}")
        opening = self._opening(token["field"], token["type"]) if token["field"] else "(?:"
        return f"{opening}{self._expanded(self._known[name], (*within, name))})"

    def _invalid(self, why: str) -> BadSettings:
        return BadSettings({self._setting: why})

    def _opening(self, name: str, kind: str | None) -> str:
        """Register a field, and return the opening of the group that captures it."""
        if kind and kind not in TYPES:
            raise self._invalid(f"unknown type {kind} of the field {name}; use one of {', '.join(TYPES)}")
        group = f"g{len(self.fields)}"
        self.fields[group] = name.strip("[]").replace("][", "."), kind or "string"
        return f"(?P<{group}>"


def _further_value(text: str | None, kind: str) -> Any:
    """Convert a field's second or later captured value to the field's type. Keep it as text if that fails.

    Only a field's first value must have the right type for the line to match.
    """
    try:
        return typed(text, kind)
    except ValueError:
        return text
