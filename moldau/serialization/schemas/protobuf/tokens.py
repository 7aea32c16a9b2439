"""The tokenizer for `.proto` text. It drops comments."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple, NoReturn

from moldau.serialization.schemas.errors import SchemaError, excerpt

_TOKEN: Final = re.compile(
    r"""(?P<space>\s+|//[^\r\n]*|/\*.*?\*/)
    |(?P<string>"(?>(?:[^"\\\n]|\\.)*)"|'(?>(?:[^'\\\n]|\\.)*)')
    |(?P<number>\.?\d(?:[eE][+-]?|[\w.])*)
    |(?P<name>[A-Za-z_]\w*)
    |(?P<sign>[{}()\[\]<>=;:,.+\-/])""",
    re.VERBOSE | re.DOTALL | re.ASCII,
)
_ESCAPE: Final = re.compile(
    rb"\\(?:([0-7]{1,3})|[xX]([0-9a-fA-F]{1,2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|(.))", re.DOTALL
)
_SHORT: Final = dict(zip(b"abfnrtv", b"\a\b\f\n\r\t\v", strict=True))


class ProtoToken(NamedTuple):
    kind: str  # "string", "number", "name", "sign", or "" at the end
    text: str
    at: int


class ProtoTokens:
    """A stream of tokens. Every error names its line."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._tokens = self._split()
        self._index = 0

    def _split(self) -> list[ProtoToken]:
        tokens = []
        position = 0
        while position < len(self._text):
            match = _TOKEN.match(self._text, position)
            if match is None:
                self._fail_at(position, f"unexpected {excerpt(self._text[position : position + 20])!r}")
            if match.lastgroup != "space":
                tokens.append(ProtoToken(str(match.lastgroup), match[0], position))
            position = match.end()
        return [*tokens, ProtoToken("", "", position)]

    def _fail_at(self, position: int, message: str) -> NoReturn:
        line = self._text.count("\n", 0, position) + 1
        raise SchemaError(f"invalid Protobuf schema: line {line}: {message}")

    def fail(self, message: str) -> NoReturn:
        """Raise SchemaError with the line number of the last consumed token."""
        self._fail_at(self._tokens[max(0, self._index - 1)].at, message)

    @property
    def next(self) -> ProtoToken:
        return self._tokens[self._index]

    def take(self) -> ProtoToken:
        token = self._tokens[self._index]
        self._index = min(self._index + 1, len(self._tokens) - 1)
        return token

    def maybe(self, text: str) -> bool:
        """Consume the next token if it is the name or punctuation `text`. Return whether it was consumed."""
        if self.next.text == text and self.next.kind in ("name", "sign"):
            self.take()
            return True
        return False

    def separated(self, sign: str) -> Iterator[None]:
        """Yield once for each item of a list, and consume the separators between the items."""
        yield
        while self.maybe(sign):
            yield

    def expect(self, text: str) -> None:
        if not self.maybe(text):
            shown = excerpt(self.take().text) or "the end"
            self.fail(f"expected {text!r}, got {shown}")

    def name(self) -> str:
        token = self.take()
        if token.kind != "name":
            self.fail(f"expected a name, got {excerpt(token.text) or 'the end'}")
        return token.text

    def path(self) -> str:
        """Consume and return a dotted name, which may start with a dot."""
        parts = ["." if self.maybe(".") else "", self.name()]
        while self.maybe("."):
            parts += [".", self.name()]
        return "".join(parts)

    def integer(self) -> int:
        sign = -1 if self.maybe("-") else 1
        token = self.take()
        try:
            if token.kind != "number" or len(token.text) > 30:
                raise ValueError
            octal = len(token.text) > 1 and token.text[0] == "0" and token.text.isdecimal()
            return sign * int(token.text, 8 if octal else 0)
        except ValueError:
            self.fail(f"expected a whole number, got {excerpt(token.text) or 'the end'}")

    def data(self) -> bytes:
        """Consume adjacent string literals, and return their unescaped bytes joined together."""
        if self.next.kind != "string":
            self.fail(f"expected a string, got {excerpt(self.take().text) or 'the end'}")
        parts = []
        while self.next.kind == "string":
            parts.append(_ESCAPE.sub(_unescaped, self.take().text[1:-1].encode()))
        return b"".join(parts)

    def string(self) -> str:
        return self.data().decode("utf-8", "replace")

    def block(self) -> str:
        """Consume a block in braces, and return its content with the whitespace collapsed."""
        self.expect("{")
        start = self.next.at
        depth = 1
        while depth:
            token = self.take()
            if not token.kind:
                self.fail("a brace is not closed")
            depth += {"{": 1, "}": -1}.get(token.text, 0) if token.kind == "sign" else 0
        return " ".join(self._text[start : token.at].split())


def _unescaped(match: re.Match[bytes]) -> bytes:
    octal, hexadecimal, short, long, character = match.groups()
    if octal:
        return bytes((int(octal, 8) & 0xFF,))
    if hexadecimal:
        return bytes((int(hexadecimal, 16),))
    if short or long:
        return chr(min(int(short or long, 16), 0x10FFFF)).encode("utf-8", "replace")
    return bytes((_SHORT.get(character[0], character[0]),))
