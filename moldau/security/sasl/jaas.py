r"""Parses JAAS configurations: one login module with a flag and options in a setting, or several in a file.

    org.apache.kafka.common.security.plain.PlainLoginModule required  // comments: to the end of a line, and /* */
        user_alice="secret" user_bob="a\tb\"\101";

Quoted values may contain Java's escapes: \a \b \f \n \r \t \v, or a backslash and one to three octal digits. Any other
character after a backslash stands for itself. Error messages never quote a value, because values are secrets.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from moldau.core.base.errors import ConfigError

FLAGS = ("required", "requisite", "sufficient", "optional")
_USER = "user_"

_QUOTED = r"""(?:"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*')"""
_REMARK = r"(?://[^\n\r]*|/\*.*?\*/)"
_TOKEN = re.compile(
    rf"""(?: (?P<remark>{_REMARK}) | (?P<quoted>{_QUOTED}) | (?P<sign>[=;])
    | (?P<word>(?:(?!//|/\*)[^\s=;"'])+) )\s*""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPE = re.compile(r"\\([0-3][0-7]{0,2}|[4-7][0-7]?|.)", re.DOTALL)
_ESCAPED = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}

_COMMENT = re.compile(rf"({_QUOTED})|{_REMARK}", re.DOTALL)
_SECTION = re.compile(rf"""\s*([\w.\-]+)\s*\{{((?:{_QUOTED}|[^"'{{}}])*)\}}\s*;\s*""", re.DOTALL)
_ENTRY = re.compile(rf"""\s*((?:{_QUOTED}|[^"';])+;)\s*""", re.DOTALL)


class LoginModule(NamedTuple):
    """A login module of a JAAS configuration. `name` is its class name without the package."""

    name: str
    options: Mapping[str, str]


class _Token(NamedTuple):
    text: str
    sign: str = ""  # "=" or ";" if the token is punctuation; empty for words and quoted values


def parse_jaas(text: str) -> LoginModule:
    """Parse a JAAS configuration with exactly one login module. Raise ConfigError if it is malformed."""
    tokens = _tokens(text)
    signs = [token.sign for token in tokens]
    if len(tokens) < 3 or signs[-1] != ";" or signs.count(";") != 1:
        raise ConfigError("a JAAS configuration must have one login module, a flag and options, and end with ';'")
    module = tokens[0].text
    flag = tokens[1].text
    rest = signs[2:-1]
    if flag.lower() not in FLAGS:
        raise ConfigError(f"a JAAS configuration needs one of {', '.join(FLAGS)} after its login module")
    if rest != ["", "=", ""] * (len(rest) // 3):
        raise ConfigError('the options of a JAAS configuration must be written name="value"')
    return LoginModule(module.rpartition(".")[2], _options(tokens))


def jaas_options(text: str) -> dict[str, str]:
    """Return the options of a JAAS configuration, without validating its module and flag.

    Raise ConfigError if a quote or comment is not closed.
    """
    return _options(_tokens(text))


def parse_sections(text: str) -> dict[str, list[str]]:
    """Split a JAAS file into the texts of its login modules, by section. Raise ConfigError if it is malformed."""
    text = _COMMENT.sub(lambda match: match[1] or " ", text).strip()
    sections: dict[str, list[str]] = {}
    at = 0
    while at < len(text):
        section = _SECTION.match(text, at)
        if section is None:
            raise ConfigError("each section of a JAAS file must have the form: NAME { LOGIN MODULES };")
        entries = _ENTRY.findall(section[2])
        if "".join("".join(entries).split()) != "".join(section[2].split()):
            raise ConfigError(f"a login module of section {section[1]} is not closed by ;")
        sections[section[1]] = entries
        at = section.end()
    return sections


def plain_users(text: str) -> dict[str, str]:
    """Return the passwords by user, from the `user_NAME="PASSWORD"` options of a PlainLoginModule.

    Raise ConfigError for any other configuration.
    """
    module = parse_jaas(text)
    if module.name != "PlainLoginModule":
        raise ConfigError(f"the JAAS configuration for PLAIN uses {module.name}, not PlainLoginModule")
    return {key.removeprefix(_USER): value for key, value in module.options.items() if key.startswith(_USER)}


def _character(escape: re.Match[str]) -> str:
    """Return the character that one of Java's escapes stands for."""
    code = escape[1]
    return chr(int(code, 8)) if code[0] in "01234567" else _ESCAPED.get(code, code)


def _options(tokens: list[_Token]) -> dict[str, str]:
    return {tokens[at - 1].text: tokens[at + 1].text for at in range(1, len(tokens) - 1) if tokens[at].sign == "="}


def _tokens(text: str) -> list[_Token]:
    """Split a JAAS configuration into words, quoted values and punctuation, skipping comments."""
    tokens: list[_Token] = []
    at = 0
    text = text.strip()
    while at < len(text):
        match = _TOKEN.match(text, at)
        if match is None:
            raise ConfigError("a JAAS configuration has a quote or a comment that is not closed")
        if match["quoted"]:
            tokens.append(_Token(_ESCAPE.sub(_character, match["quoted"][1:-1])))
        elif not match["remark"]:
            tokens.append(_Token(match["sign"] or match["word"], match["sign"] or ""))
        at = match.end()
    return tokens
