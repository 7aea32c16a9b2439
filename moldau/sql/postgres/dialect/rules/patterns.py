"""Translates LIKE, SIMILAR TO and the functions of regular expressions."""

from __future__ import annotations

import re

from moldau.sql.postgres.dialect.errors import unsupported
from moldau.sql.postgres.dialect.formats.regular_expressions import check_extraction, convert, from_similar
from moldau.sql.postgres.dialect.model import (
    TEXT,
    Value,
    string,
)
from moldau.sql.postgres.dialect.table import Call, checked, fill, python_function, rule


def with_escape(pattern: Value, escape: Value, *, is_similar: bool) -> Value:
    """Return a pattern of LIKE with a backslash as its escape character, or one of SIMILAR TO for the operator ~."""
    if pattern.literal is None or escape.literal is None:
        return Value(f"py_with_escape({pattern}, {escape}, {is_similar})", TEXT)
    return string(py_with_escape(pattern.literal, escape.literal, is_similar), TEXT)


@python_function("VARCHAR", "VARCHAR", "BOOLEAN", result="VARCHAR")
def py_with_escape(pattern: str, escape: str, is_similar: bool) -> str:
    """Convert a pattern as `with_escape` describes."""
    if len(escape) > 1:
        raise ValueError("the escape string must be empty or one character")
    if is_similar:
        return from_similar(pattern, escape)
    if not escape:
        return pattern.replace("\\", "\\\\")
    return re.sub(rf"(?s){re.escape(escape)}(.?)|(\\)", r"\\\1\2", pattern)


@rule(*(f"{symbol}(text, text) -> bool" for symbol in ("~~", "~~*", "!~~", "!~~*")))
def _like(call: Call) -> str:
    text, pattern = call.arguments
    # DuckDB optimizes a pattern only if there is no ESCAPE.
    escape = " ESCAPE '\\'" if pattern.literal is None or "\\" in pattern.literal else ""
    keyword = "NOT LIKE" if call.name.startswith("!") else "LIKE"
    if call.name.endswith("*"):
        return f"lower({text}) {keyword} lower({pattern}){escape}"
    return f"{text} {keyword} {pattern}{escape}"


@rule(*(f"{name}(text, text) -> bool" for name in ("~", "~*", "!~", "!~*", "regexp_like")))
@rule("regexp_like(text, text, text) -> bool")
def _matches(call: Call) -> str:
    text, pattern, *_ = call.arguments
    ignores_case = call.name.endswith("*") or "i" in _flags(call, 2, "i")
    converted = f"py_regex({pattern}, {ignores_case})"
    if pattern.literal is not None:
        converted = string(py_regex(pattern.literal, ignores_case)).sql
    return f"{'NOT ' if call.name.startswith('!') else ''}regexp_matches({text}, {converted})"


@python_function("VARCHAR", "BOOLEAN", result="VARCHAR")
def py_regex(pattern: str, ignores_case: bool) -> str:
    """Return a regular expression in DuckDB's syntax."""
    return convert(pattern, ignores_case=ignores_case).text


@rule("substring(text, text) -> text", "regexp_substr(text, text) -> text")
def _first_match(call: Call) -> str:
    pattern, groups = _extraction(call, "")
    return f"regexp_extract_all({call.arguments[0]}, {pattern}, {groups[0] if call.name == 'substring' else 0})[1]"


@rule("regexp_count(text, text) -> int4")
def _count(call: Call) -> str:
    return f"len(regexp_extract_all({call.arguments[0]}, {_extraction(call, 'g')[0]}))"


@rule("regexp_match(text, text) -> text[]", "regexp_match(text, text, text) -> text[]")
@rule("regexp_matches(text, text) -> setof text[]", "regexp_matches(text, text, text) -> setof text[]")
def _groups(call: Call) -> str:
    flags = _flags(call, 2, "i" if call.name == "regexp_match" else "gi")
    pattern, groups = _extraction(call, flags)
    lists = ", ".join(f"regexp_extract_all({{0}}, {{1}}, {group})" for group in groups)
    items = ", ".join(f"pg_match[{index + 1}]" for index in range(len(groups)))
    matches = fill(f"list_transform(list_zip({lists}), lambda pg_match: [{items}])", call.arguments[0], pattern)
    if call.name == "regexp_match":
        return f"{matches}[1]"
    return matches if "g" in flags else f"{matches}[:1]"


@rule("regexp_replace(text, text, text) -> text", "regexp_replace(text, text, text, text) -> text")
def _replace(call: Call) -> str:
    flags = _flags(call, 3, "gi")
    pattern, groups = _extraction(call, flags)
    replacement = f"py_replacement({call.arguments[2]}, {groups[-1]})"
    return f"regexp_replace({call.arguments[0]}, {pattern}, {replacement}, '{'g' if 'g' in flags else ''}')"


@python_function("VARCHAR", "INTEGER", result="VARCHAR")
def py_replacement(text: str, group_count: int) -> str:
    """Convert the replacement text of regexp_replace. A group that does not exist counts as empty."""
    escapes = {rf"\{group}": rf"\{group}" if group <= group_count else "" for group in range(1, 10)} | {r"\&": r"\0"}
    return re.sub(r"\\[1-9&\\]?", lambda match: escapes.get(match[0], r"\\"), text)


@rule("regexp_split_to_array(text, text) -> text[]", "regexp_split_to_array(text, text, text) -> text[]")
@rule("regexp_split_to_table(text, text) -> setof text", "regexp_split_to_table(text, text, text) -> setof text")
def _split(call: Call) -> str:
    """Mark the matches with a zero byte, because DuckDB's own split lets ^ match again after each of them."""
    text, separator, *_ = call.arguments
    flags = _flags(call, 2, "i")
    if separator.literal == "":
        return fill("if({0} = '', [''], split({0}, ''))", text)
    pattern, _groups = _extraction(call, "g" + flags)
    template = "split(regexp_replace({0}, {1}, chr(0), 'g'), chr(0))"
    return fill(
        checked("contains({0}, chr(0))", "the text has a zero byte; use string_split_regex", template), text, pattern
    )


def _flags(call: Call, index: int, allowed: str) -> str:
    flags = call.constant(index, "") if index < len(call.arguments) else ""
    if set(flags) - set(allowed):
        raise unsupported(f"{call.name} with the flags '{flags}'", f"use only {' and '.join(allowed)}")
    return flags


def _extraction(call: Call, flags: str) -> tuple[Value, list[int]]:
    """Return a call's converted pattern, and the numbers of its groups. Without groups, 0 means the whole match."""
    expression = convert(call.constant(1, "x"), ignores_case="i" in flags)
    check_extraction(expression, is_global="g" in flags)
    return string(expression.text), list(range(1, expression.group_count + 1)) or [0]
