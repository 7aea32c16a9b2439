"""`logfmt` reads pairs of the form `name=value`. A word outside a pair is never the name of a field.

Words after an unquoted `msg` or `message` continue the message. Other words go into `rest`, unless the whole line is
the message. If two pairs have the same name, the earlier one gets an underscore.
"""

from __future__ import annotations

import re

import msgspec

from moldau.connect.parsing.common_fields import CommonFields, has_message
from moldau.connect.parsing.json_lines import decoded
from moldau.connect.parsing.parsed_line import ParsedLine, renamed, set_aside

_BEGINS_WITH_PAIR = re.compile(r"\s*[\w.@/-]+=")
_QUOTED = r'"(?:[^"\\]++|\\.)*"'
_NAME = r'(?!\w++://)[^\s="?]++'  # a URL with a query is no pair
# After a word, "c2VjcmU=" is one more word, not an empty field. Nor is "c2VjcmV0cw==" anywhere.
_WORDS = rf"(?!{_NAME}=(?!=++(?!\S)))(?:{_QUOTED}|\S++)(?:\s++(?!{_NAME}==*+\S)(?:{_QUOTED}|\S++))*"
_PAIR_OR_WORDS = re.compile(rf"""({_NAME})=(?!=++(?!\S))({_QUOTED}|'[^'=]*+'(?!\S)|\S*+)|({_WORDS})""")
_UNQUOTED_MESSAGES = ("message", "msg")


def is_logfmt(line: str) -> bool:
    """Whether the line begins with a pair."""
    return _BEGINS_WITH_PAIR.match(line) is not None


def parse_logfmt(common: CommonFields, line: str) -> ParsedLine | None:
    """Parse a line. Words continue an unquoted message. Others go into `rest`, unless the line is the message."""
    if not is_logfmt(line):
        return None
    fields: dict[str, str] = {}
    other_words = []
    open_message = None  # the name of the previous pair, if words continue it
    for name, text, words in _PAIR_OR_WORDS.findall(line):
        if name:
            if name in fields:
                set_aside(fields, name)
            is_quoted = text[:1] == '"'
            fields[name] = _unquoted(text) if is_quoted else text
            open_message = name if name in _UNQUOTED_MESSAGES and not is_quoted else None
        elif open_message is None:
            other_words.append(words)
        else:
            fields[open_message] = f"{fields[open_message]} {words}".lstrip()
    if other_words and has_message(fields):
        fields |= renamed({"rest": " ".join(other_words)}, fields)
    return common.extract(fields, line)


def _unquoted(text: str) -> str:
    if len(text) < 2 or text[-1] != '"':  # the line was cut
        return text
    try:
        return str(decoded(text))
    except (ValueError, msgspec.DecodeError):
        return text[1:-1]
