"""Guesses from a query's text which aliases a field has. In doubt, it reports too many names."""

from __future__ import annotations

import re
from typing import NamedTuple

_TOKEN = re.compile(r"""(?s)--[^\n]*|/\*.*?\*/|'[^']*'|"[^"]*"|\w+|->>?|<>|[<>]=?|::|\S""")
_NAME = re.compile(r'[^\W\d]\w*|".*"')
_ITEM_END = re.compile(r"[,;]|select|from|where|group|having|qualify|order|limit|join|on|union|except|intersect")
_OPERATOR = re.compile(r"""[^\w"')\]].*|and|or|not|is|in|i?like|by|distinct|when|then|else|between""")
_CONVERSION = re.compile(r"(try_)?cast|\w*count\w*|len|length|strlen|hash|over|filter|exists|in")
# If one of these operators follows a field, the result no longer has the field's type.
_CONSUMING = ("::", "->", "->>", "=", "<>", "is")
_COMPARISONS = ("<", "<=", ">", ">=", "between")
# Matches the lists that rename columns by position, as in `WITH t(a) AS (...)` and `FROM ... AS t(a)`.
_COLUMN_LIST = re.compile(
    r"""\(([\w\s,"]+)\)\s*as\s*(?:\(|materialized\b|select\b|from\b)"""
    r"""|(?:\)\s*|\bas\s+|\b(?:from|join)\s+\S+\s+)"""
    r"""(?!(?:over|filter|and|or|in|using|where|on|select|from|join|as)\b)\w+\s*\(([\w\s,"]+)\)"""
)


class FieldFlow(NamedTuple):
    """The names under which a query may use a field.

    `is_compared` is true if a call or subquery that uses the field is compared with `<`, `>` or BETWEEN, as in
    `max(field) > 1`.
    """

    names: frozenset[str]
    is_compared: bool = False


def flow_of(field: str, text: str) -> FieldFlow:
    """Follow a field through the aliases in a query's text. Both arguments must be in lower case."""
    tokens = [token for token in _TOKEN.findall(text) if not token.startswith(("--", "/*"))]
    listed = [name.strip().strip('"') for lists in _COLUMN_LIST.findall(text) for name in "".join(lists).split(",")]
    flow = FieldFlow(frozenset([field, *filter(_NAME.fullmatch, listed)]))
    while (wider := _followed(flow.names, [";", ";", *tokens, ";", ";"])) != flow:
        flow = wider
    return flow


class _Level:
    """The scanner's state for one level of parentheses in a query, including its current list item."""

    def __init__(self, start: int) -> None:
        self.start = self.item_start = start
        self.has_field = self.item_has_field = False
        self.clause = ""
        self.position = 0
        # The column names of the first SELECT, by position. In a UNION, they also name the columns of later SELECTs.
        self.first_names: dict[int, str] = {}


def _followed(names: frozenset[str], tokens: list[str]) -> FieldFlow:
    """Scan the query's tokens once, and add the aliases of expressions that use any of `names`."""
    aliases = set(names)
    is_compared = False
    levels = [_Level(1)]
    for index, token in enumerate(tokens[2:-1], 2):
        level = levels[-1]
        if token == "(":
            levels.append(_Level(index))
        elif token == ")" or _ITEM_END.fullmatch(token):
            aliases.update(_end_item(level, tokens[level.item_start + 1 : index], token))
            level.item_start = index
            if token == ")" and len(levels) > 1:
                levels.pop()
                if level.has_field and not _CONVERSION.fullmatch(tokens[level.start - 1]) and tokens[index + 1] != "::":
                    levels[-1].item_has_field = True
                    neighbours = tokens[level.start - 2], tokens[level.start - 1], tokens[index + 1]
                    is_compared |= any(neighbour in _COMPARISONS for neighbour in neighbours)
        elif token.strip('"') in names and tokens[index + 1] not in _CONSUMING and tokens[index - 1] != "as":
            level.item_has_field = True
    return FieldFlow(frozenset(aliases), is_compared)


def _end_item(level: _Level, item: list[str], end: str) -> list[str]:
    """Finish a list item at the token `end`. Return its aliases if it uses the tracked field."""
    names = []
    if item and level.clause in ("", "select"):
        is_prefix = item[1:2] == [":"]
        name = item[0] if is_prefix else item[-1]
        if _NAME.fullmatch(name) and name != "end":
            if is_prefix or (len(item) > 1 and not _OPERATOR.fullmatch(item[-2])):
                names.append(name)
            if level.clause:
                level.first_names.setdefault(level.position, name)
        if level.position in level.first_names:
            names.append(level.first_names[level.position])
        level.has_field |= level.item_has_field
    has_field = level.item_has_field
    level.item_has_field = False
    level.clause, level.position = (level.clause, level.position + 1) if end == "," else (end, 0)
    if end == ";":
        level.first_names.clear()
    return [name.strip('"') for name in names] if has_field else []
