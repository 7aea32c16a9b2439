"""Translates the functions and operators of text and bytes, except for patterns."""

from __future__ import annotations

import re

from moldau.sql.postgres.dialect.errors import invalid, unsupported
from moldau.sql.postgres.dialect.model import (
    BOOL,
    TEXT,
    Type,
    Value,
    string,
)
from moldau.sql.postgres.dialect.source_types import printed
from moldau.sql.postgres.dialect.table import (
    Call,
    Context,
    cast_rule,
    checked,
    fill,
    python_function,
    rewritten,
    rule,
    same,
)

_SPECIFIER = re.compile(r"(%(?:\d+\$)?.?)", re.DOTALL)
# DuckDB counts a position below 1 from the end. PostgreSQL counts it before the start.
_FROM = "substr({0}, if({1} < 1, 1, {1}))"
_FROM_FOR = "substr(left({0}, if({1}::BIGINT + {2} < 1, 0, {1}::BIGINT + {2} - 1)), if({1} < 1, 1, {1}))"
_NEGATIVE_LENGTH = "negative substring length not allowed"

same("||(text, text) -> text", "||(bytea, bytea) -> bytea", "^@(text, text) -> bool", "starts_with(text, text) -> bool")
same("length(text) -> int4", "char_length(text) -> int4", "character_length(text) -> int4", "bit_length(text) -> int4")
same("lower(text) -> text", "md5(text|bytea) -> text", "ascii(text) -> int4", "strpos(text, text) -> int4")
same("left(text, int4) -> text", "right(text, int4) -> text", "repeat(text, int4) -> text")
same("replace(text, text, text) -> text", "translate(text, text, text) -> text", "octet_length(bytea) -> int4")
same("gen_random_uuid() -> uuid")
rewritten("octet_length(text) -> int4", "strlen({0})")
rewritten("length(bytea) -> int4", "octet_length({0})")
rewritten("sha256(bytea) -> bytea", "unhex(sha256({0}))")
rewritten("position(text, text) -> int4", "strpos({0}, {1})")
rewritten("chr(int4) -> text", checked("{0} = 0", "null character not permitted", "chr({0})"))
rewritten("to_hex(int4) -> text", "lower(hex({0} & 4294967295))")
rewritten("to_hex(int8) -> text", "lower(hex({0}))")
rewritten(
    "upper(text) -> text",
    "if(contains({0}, 'ß'), array_to_string([upper(pg_part) FOR pg_part IN split({0}, 'ß')], 'ß'), upper({0}))",
)
rewritten("reverse(text) -> text", "array_to_string(list_reverse(split({0}, '')), '')")  # DuckDB reverses graphemes
rewritten(
    "split_part(text, text, int4) -> text",
    "CASE WHEN {0} IS NULL OR {1} IS NULL OR {2} IS NULL THEN NULL "
    "WHEN {2} = 0 THEN py_fail('field position must not be zero')::VARCHAR "
    "WHEN {1} = '' THEN if(abs({2}) = 1, {0}, '') ELSE split_part({0}, {1}, {2}) END",
)
for _name in ("btrim", "ltrim", "rtrim"):  # by default, DuckDB also trims other kinds of spaces
    rewritten(f"{_name}(text) -> text", f"{_name.removeprefix('b')}({{0}}, ' ')")
    rewritten(f"{_name}(text, text) -> text", f"{_name.removeprefix('b')}({{0}}, {{1}})")
for _name in ("lpad", "rpad"):
    rewritten(f"{_name}(text, int4) -> text", f"{_name}({{0}}, {{1}}, ' ')")
    rewritten(
        f"{_name}(text, int4, text) -> text",
        f"if({{2}} = '' AND {{1}} > 0, left({{0}}, {{1}}), {_name}({{0}}, {{1}}, {{2}}))",
    )
for _name in ("substr", "substring"):
    rewritten(f"{_name}(text, int4) -> text", _FROM)
    rewritten(f"{_name}(text, int4, int4) -> text", checked("{2} < 0", _NEGATIVE_LENGTH, _FROM_FOR))


@rule("overlay(text, text, int4) -> text", "overlay(text, text, int4, int4) -> text")
def _overlay(call: Call) -> str:
    text, inserted, start, *length = call.arguments
    rest = _FROM.format("{0}", "({2} + {3})")
    template = checked("{2} < 1", _NEGATIVE_LENGTH, f"left({{0}}, {{2}} - 1) || {{1}} || {rest}")
    return fill(template, text, inserted, start, length[0] if length else f"length({inserted})")


@rule("initcap(text) -> text")
def _initcap(call: Call) -> str:
    words = rf"regexp_extract_all({call.arguments[0]}, '[\pL\p{{Nd}}]+|[^\pL\p{{Nd}}]+')"
    capitalized = "if(pg_word[1] = 'ß', 'ß', upper(pg_word[1])) || lower(pg_word[2:])"
    return f"array_to_string(list_transform({words}, lambda pg_word: {capitalized}), '')"


@rule("||(text, anynonarray) -> text", "||(anynonarray, text) -> text")
def _concatenate(call: Call) -> str:
    return " || ".join(call.context.cast(value, TEXT).sql for value in call.arguments)


@rule("concat(any...) -> text", "concat_ws(text, any...) -> text")
def _concat(call: Call) -> str:
    return f"{call.name}({', '.join(_output_text(call.context, value) for value in call.arguments)})"


@rule("quote_literal(text|anyelement) -> text", "quote_nullable(text|anyelement) -> text")
def _quote(call: Call) -> str:
    literal = f"py_quote_literal({call.context.cast(call.arguments[0], TEXT)})"
    return literal if call.name == "quote_literal" else f"coalesce({literal}, 'NULL')"


@rule("format(text) -> text", "format(text, any...) -> text")
def _format(call: Call) -> str:
    parts = []
    position = 0
    for part in _SPECIFIER.split(call.constant(0, "")):
        if part == "%%" or not part.startswith("%"):
            parts.append(string(part.removeprefix("%")).sql)
            continue
        if part[-1] not in "sL":
            raise unsupported(f"{part} in format", "use %s or %L, and lpad for a width")
        position = int(part[1:-2] or position + 1)
        if not 0 < position < len(call.arguments):
            raise invalid("too few arguments for format()")
        text = _output_text(call.context, call.arguments[position])
        parts.append(text if part[-1] == "s" else f"coalesce(py_quote_literal({text}), 'NULL')")
    return f"concat({', '.join(parts)})"


@rule("encode(bytea, text) -> text", "decode(text, text) -> bytea")
@rule("convert_from(bytea, name) -> text", "convert_to(text, name) -> bytea")
def _encoding(call: Call) -> str:
    templates = {
        ("encode", "hex"): "lower(hex({0}))",
        ("encode", "base64"): r"regexp_replace(base64({0}), '.{{75}}[^=]', '\0' || chr(10), 'g')",
        ("decode", "hex"): r"py_bytea('\x' || {0})",
        ("decode", "base64"): r"from_base64(regexp_replace({0}, '\s', '', 'g'))",
        ("convert_from", "utf8"): "decode({0})",
        ("convert_to", "utf8"): "encode({0})",
    }
    encodings = [encoding for name, encoding in templates if name == call.name]
    encoding = call.constant(1, encodings[0]).lower().replace("utf-8", "utf8")
    if encoding not in encodings:
        raise unsupported(f"{call.name} with {encoding}", f"use {' or '.join(encodings)}")
    return templates[call.name, encoding].format(call.arguments[0])


@cast_rule("text", "bytea")
def _text_to_bytes(_context: Context, value: Value, _target: Type) -> str:
    return f"py_bytea({value})"


@cast_rule("bytea", "text")
def _bytes_to_text(_context: Context, value: Value, _target: Type) -> str:
    return rf"'\x' || lower(hex({value}))"


@python_function("VARCHAR", result="BLOB")
def py_bytea(text: str) -> bytes:
    """Read bytes in PostgreSQL's hex format, or from a text without escapes."""
    if text.startswith("\\x"):
        return bytes.fromhex(text[2:])
    if "\\" in text:
        raise ValueError(r"the escape format of bytea is not supported; write hex digits after \x")
    return text.encode()


@python_function("VARCHAR", result="VARCHAR")
def py_quote_literal(text: str) -> str:
    """Return a text as PostgreSQL's literal."""
    return "E" * ("\\" in text) + string(text.replace("\\", "\\\\")).sql


def _output_text(context: Context, value: Value) -> str:
    """Return SQL for the text that a client would get. It differs from a cast for booleans, char(n) and inet."""
    text = context.cast(printed(value), TEXT).sql
    return f"left({text}, 1)" if value.type == BOOL else text
