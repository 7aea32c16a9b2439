"""Matches the names of removed fields, both in parsed records and in unparsed text.

A parser may derive several fields from one name, and they are all removed together. Removing `user` also removes nested
fields such as `user.email`, and `user_`, which a parser uses if the name is taken. A field `NAME_all` lists all values
of the repeated field `NAME`, and is removed with that field.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from glob import escape

from moldau.connect.transforms.logs.paths import glob_matcher
from moldau.connect.transforms.removal.assignments import QUOTE, Span, value_span

_PAIR = re.compile(rf"(?<![\w.@-])(?P<name>[\w.@-]{{1,256}}+)(?:=|(?P<quoted>{QUOTE})\s{{0,64}}+:\s{{0,64}}+)")
_JSON_TOKEN = re.compile(r'("(?>(?:[^"\\]++|\\.)*)")(\s*+:\s*+)?|[{}\[\]]|[^\s,{}\[\]"]++', re.DOTALL)
# Names are truncated to this length, because listing the prefixes of a dotted name takes quadratic time.
_LONGEST_NAME = 1024
# The fields that list all values of an nginx upstream variable, or of a repeated syslog parameter.
_ALL_VALUES = re.compile(r"(upstream_.+|.+\..+)_all")
_WILDCARD = re.compile(r"[*?]|\[[^\]]*\]")


def owners(name: str, *, is_log: bool = True) -> Iterator[str]:
    """Yield the original field names from which a parser may have derived the field `name`.

    For example, `user.email` comes from `user`. In a parsed log line, `host_` comes from `host`, and `a.id_all` comes
    from `a.id`.
    """
    name = name[:_LONGEST_NAME]
    while True:
        if is_log and name.endswith("_"):
            yield name.rstrip("_")
        elif is_log and name.endswith("_all") and (match := _ALL_VALUES.fullmatch(name)):
            yield match[1].rstrip("_")
        name, dot, _ = name.rpartition(".")
        if not dot:
            return
        yield name


class NamedValues:
    """Finds the values of some fields in unparsed text, such as a fragment of a line that was too long."""

    def __init__(self, globs: Iterable[str], is_exception: Callable[[str], bool] | None = None) -> None:
        # Globs without literal text, such as *, are not used, because they would match every pair in a text.
        self._globs = globs = list(globs)
        leaves = {glob: glob.removesuffix(".*").rpartition(".")[2] for glob in globs}
        literals = {glob: max(_WILDCARD.split(leaf), key=len) for glob, leaf in leaves.items()}
        usable = [glob for glob, literal in literals.items() if literal]
        # These allow a quick test: a text can match only if it contains one of these strings.
        self.literals = frozenset(literals[glob] for glob in usable)
        self._matches = glob_matcher(usable)
        self._matches_leaf = glob_matcher([leaves[glob] for glob in usable])
        self._is_exception = is_exception
        self.has_exceptions = is_exception is not None

    def including(self, names: Iterable[str]) -> NamedValues:
        """Return a new matcher that also finds these fields."""
        return NamedValues([*self._globs, *map(escape, names)], self._is_exception)

    def selects(self, name: str) -> bool:
        """Return whether the dotted name is a selected field or lies within one, as `user.email` lies within `user`."""
        names = (name, *owners(name))
        return any(map(self._matches, names)) and not (self._is_exception and any(map(self._is_exception, names)))

    def spans(self, text: str, also: Collection[str] = ()) -> Iterator[Span]:
        """Yield the spans of the values in `name=value` and `"name": value`, for the selected names and for `also`."""
        if not also and not any(literal in text for literal in self.literals):
            return
        position = 0
        while pair := _PAIR.search(text, position):
            name = pair["name"]
            position = pair.end()
            in_json = pair["quoted"] is not None
            # In JSON, let `email` match `user.email`, because a fragment may not show the enclosing objects.
            if name in also or self.selects(name) or (in_json and self._matches_leaf(name)):
                start, position = value_span(text, position, in_json=in_json)
                if start < position or position == len(text):
                    yield start, position


def json_tokens(text: str) -> Iterator[tuple[str, str, Span, bool]]:
    """Yield the names and values of valid JSON: the dotted name, the token, its span, and whether it is a name.

    An object or array is represented by its opening bracket.
    """
    parents: list[str] = []
    name = ""
    for token in _JSON_TOKEN.finditer(text):
        if token[2]:
            key = json_text(token[1])
            name = (f"{parents[-1]}.{key}" if parents[-1] else key)[:_LONGEST_NAME]
            yield name, token[1], token.span(1), True
        elif token[0] in ("}", "]"):
            name = parents.pop()
        else:
            yield name, token[0], token.span(), False
            if token[0] in ("{", "["):
                parents.append(name)


def json_text(literal: str) -> str:
    """Return the text of a JSON string."""
    return str(json.loads(literal, strict=False)) if "\\" in literal else literal[1:-1]
