"""Converts PostgreSQL's regular expressions to those of RE2, which DuckDB uses.

Both agree on whether a text matches. But PostgreSQL picks the longest match, and RE2 the first one that it finds. These
are the same if only single characters are repeated, or if the next character always decides how to go on.
"""

from __future__ import annotations

import re
from functools import lru_cache
from itertools import combinations
from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

_SPACE = r"\t-\r \x{1680}\x{2000}-\x{2006}\x{2008}-\x{200a}\x{2028}\x{2029}\x{205f}\x{3000}"
_WORD = r"\pL\p{Nd}_"
_CLASSES = {
    "[:alpha:]": r"\pL",
    "[:alnum:]": r"\pL\p{Nd}",
    "[:upper:]": r"\p{Lu}",
    "[:lower:]": r"\p{Ll}",
    "[:digit:]": "0-9",
    "[:xdigit:]": "0-9A-Fa-f",
    "[:space:]": _SPACE,
    "[:word:]": _WORD,
    r"\d": "0-9",
    r"\s": _SPACE,
    r"\w": _WORD,
}
_ANCHORS = {"^": "^", "$": "$", r"\A": "^", r"\Z": "$"}
_BRACKETS = r"\[\^?+\]?+(?>(?:\[:\w+:\]|\\.|[^\]\\])*)\]"
_QUANTIFIER = re.compile(r"([*+?]|\{(\d+)(,\d*)?\})(\??)")
_TOKEN = re.compile(rf"{_BRACKETS}|\(\?.|\\.|{_QUANTIFIER.pattern}|.", re.DOTALL)
# Matches tokens that are each preceded by a zero byte.
_OPTIONAL_PREFIX = re.compile(
    r"\0\((\?:)?(?P<word>(\0([\w/:@-]|\\x\{\w+\}))+)\0\)\0\?"
    r"(?P<rest>(?P<group>\0\()?\0(?P<repeated>\.|\[[^\0]+)\0[+*](?(group)\0\)))\Z"
)
_ANALYZED_TOKENS_MAX = 200
# Two sets of characters overlap if they share one of these characters, or one that the pattern has.
_SAMPLE = "".join(map(chr, range(128))) + "žŽ日€\u0663\u2003"


class Expression(NamedTuple):
    """A regular expression in RE2's syntax, with the number of its groups and its tokens."""

    text: str
    group_count: int
    tokens: tuple[str, ...]


@lru_cache(64)
def convert(pattern: str, *, ignores_case: bool) -> Expression:
    """Convert a regular expression, or raise ValueError."""
    flags = "(?si)" if ignores_case or pattern.startswith("(?i)") else "(?s)"
    tokens = tuple(_token(match[0]) for match in _TOKEN.finditer(pattern.removeprefix("(?i)")))
    return Expression(flags + "".join(tokens), tokens.count("("), tokens)


def from_similar(pattern: str, escape: str) -> str:
    """Convert a pattern of SIMILAR TO to PostgreSQL's regular expression."""
    replacements = {"%": ".*", "_": ".", "(": "(?:", ".": r"\.", "^": r"\^", "$": r"\$", "\\": r"\\"}
    escaped = f"{re.escape(escape)}.|" if escape else ""
    parts = []
    for token in re.findall(f"(?s){escaped}{_BRACKETS}|.", pattern):
        if escape and escape in token and (len(token) != 2 or token[1] == '"'):
            raise ValueError("this use of the escape character in SIMILAR TO is not supported; use the operator ~")
        parts.append(f"\\{token[1]}" if token[0] == escape else replacements.get(token, token))
    return f"^(?:{''.join(parts)})$"


def check_extraction(expression: Expression, *, is_global: bool) -> None:
    """Raise ValueError unless RE2 finds the same parts of a text as PostgreSQL."""
    if len(expression.tokens) > _ANALYZED_TOKENS_MAX:
        raise ValueError("extracting with such a long regular expression is not supported; use regexp_extract")
    analysis = _Analysis(expression)
    whole = analysis.alternatives()
    if is_global and whole.may_be_empty:
        raise ValueError("repeating a regular expression that can match nothing is not supported; write + instead of *")
    if analysis.is_sequence and len(analysis.laziness) < 2:
        return
    if shorter := _without_optional_prefix(expression):
        analysis = _Analysis(shorter)
        whole = analysis.alternatives()
    if True in analysis.laziness or not analysis.is_deterministic(whole):
        raise ValueError(
            "extracting with an ambiguous regular expression is not supported, because PostgreSQL may choose another "
            "match; use DuckDB's regexp_extract(text, pattern, group_number), which returns '' if nothing matches"
        )


def _without_optional_prefix(expression: Expression) -> Expression | None:
    """Remove an optional word before a final repetition that also matches the word, as in `(?:www-)?([^/]+)`.

    The match has the same end with and without the word, and both databases prefer to match the word.
    Return None if the expression does not end in this way.
    """
    ending = _OPTIONAL_PREFIX.search("\0".join(["", *expression.tokens]))
    if not ending:
        return None
    characters = [chr(int(token[3:-1], 16)) if len(token) > 1 else token for token in ending["word"].split("\0")[1:]]
    flags = expression.text.partition(")")[0] + ")"
    if pc.match_substring_regex(pa.array(characters), flags + ending["repeated"]).false_count:
        return None
    tokens = ending.string[: ending.start()] + ending["rest"]
    return expression._replace(tokens=tuple(tokens.split("\0")[1:]))


def _token(token: str) -> str:
    if token in _ANCHORS:
        return _ANCHORS[token]
    if token.startswith("\\") and token.lower() in _CLASSES:
        return f"[{'^' * token.isupper()}{_CLASSES[token.lower()]}]"
    if token.startswith("[") and len(token) > 1:
        return "[" + re.sub(r"(?s)\[:\w+:\]|\[[.=:]|\\.", lambda match: _member(match[0]), token[1:])
    if token.startswith(("\\", "(?")) and token != "(?:":
        return _member(token)
    return token


def _member(token: str) -> str:
    """Convert a class or an escaped character, as it is written inside brackets."""
    if token in _CLASSES:
        return _CLASSES[token]
    if re.fullmatch(r"\\[afnrtv]", token):
        return token
    if re.fullmatch(r"\\[\W_]", token):
        return rf"\x{{{ord(token[1]):x}}}"
    if token in (r"\m", r"\M", r"\y"):
        advice = r"for a word boundary, write \b in DuckDB's regexp_extract(text, pattern) <> ''"
        raise ValueError(f"{token} in a regular expression is not supported; {advice}")
    raise ValueError(f"{token} in a regular expression is not supported; DuckDB's regexp_extract has RE2's syntax")


class _Part(NamedTuple):
    """A part of an expression. `first` and `last` are the indexes of the tokens that can start and end it."""

    may_be_empty: bool = True
    first: frozenset[int] = frozenset()
    last: frozenset[int] = frozenset()


class _Analysis:
    """Finds which characters of an expression can follow each other, as Glushkov's construction does."""

    def __init__(self, expression: Expression) -> None:
        self.is_sequence = "|" not in expression.tokens
        self.laziness: set[bool] = set()
        self._expression = expression
        self._tokens = [*expression.tokens, ")"]
        self._index = 0
        self._followers: dict[int, set[int]] = {}
        self._is_ambiguous = False

    def alternatives(self) -> _Part:
        """Read up to the next closing parenthesis."""
        part = self._sequence()
        while self._tokens[self._index] == "|":
            self._index += 1
            other = self._sequence()
            self._is_ambiguous |= part.may_be_empty
            part = _Part(part.may_be_empty or other.may_be_empty, part.first | other.first, part.last | other.last)
        return part

    def is_deterministic(self, whole: _Part) -> bool:
        """Return whether no character of a text can ever match two tokens."""
        if re.fullmatch(r"\(?([\w |]+)\)?", "".join(self._expression.tokens)):
            words = "".join(self._expression.tokens).strip("()").casefold().split("|")
            return not any(later.startswith(earlier) for earlier, later in combinations(words, 2))
        sample = pa.array(set(_SAMPLE + self._expression.text))
        flags = self._expression.text.partition(")")[0] + ")"
        choices = [whole.first, *self._followers.values()]
        characters = {
            index: sample.filter(pc.match_substring_regex(sample, flags + self._tokens[index])).to_pylist()
            for index in set().union(*choices)
        }
        options = ([character for index in choice for character in characters[index]] for choice in choices)
        return not self._is_ambiguous and all(len(option) == len(set(option)) for option in options)

    def _sequence(self) -> _Part:
        part = _Part()
        while self._tokens[self._index] not in ("|", ")"):
            item = self._item()
            self._link(part, item)
            first = part.first | item.first if part.may_be_empty else part.first
            last = part.last | item.last if item.may_be_empty else item.last
            part = _Part(part.may_be_empty and item.may_be_empty, first, last)
        return part

    def _item(self) -> _Part:
        """Read a character, anchor or group, and its quantifier."""
        start = self._index
        self._index += 1
        part = _Part() if self._tokens[start] in ("^", "$") else _Part(False, frozenset([start]), frozenset([start]))
        if self._tokens[start].startswith("("):
            part = self.alternatives()
            self._index += 1
            if self._index == len(self._tokens):
                raise ValueError("invalid regular expression: parentheses () not balanced")
        quantifier = _QUANTIFIER.fullmatch(self._tokens[self._index])
        if not quantifier:
            return part
        inner = self._tokens[start : self._index]
        self._index += 1
        self.is_sequence &= len(inner) == 1
        self._is_ambiguous |= part.may_be_empty
        if quantifier[3] or not quantifier[2]:  # a fixed count is neither greedy nor lazy
            self.laziness.add(bool(quantifier[4]))
        if quantifier[1] != "?":
            # The databases differ in what a repeated group captures, and in how they divide nested repetitions.
            self._is_ambiguous |= "(" in inner or any(part.first & self._followers.get(end, set()) for end in part.last)
            self._link(part, part)
        return part._replace(may_be_empty=part.may_be_empty or (quantifier[1] != "+" and not int(quantifier[2] or 0)))

    def _link(self, before: _Part, after: _Part) -> None:
        for index in before.last:
            self._followers.setdefault(index, set()).update(after.first)
