"""Decodes text in MySQL's character sets exactly as the server itself would."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from moldau.connect.cdc.mysql.connection import quoted
from moldau.connect.cdc.mysql.server import Server

Decoder = Callable[[bytes], str]

_UNICODE = {
    **dict.fromkeys(("utf8", "utf8mb3", "utf8mb4"), "utf-8"),
    **dict.fromkeys(("ucs2", "utf16"), "utf-16-be"),
    "utf16le": "utf-16-le",
    "utf32": "utf-32-be",
}
# These Python codecs are used only to find where each character ends. The server converts the characters to Unicode,
# because Python maps some of them differently.
_MULTIBYTE = {
    "big5": "big5", "cp932": "cp932", "sjis": "cp932", "eucjpms": "euc_jp", "ujis": "euc_jp",
    "euckr": "cp949", "gb2312": "gbk", "gbk": "gbk", "gb18030": "gb18030",
}  # fmt: skip
_ASKED_AT_ONCE = 500


class Charsets:
    """Knows the server's character sets and collations, and provides a decoder for each character set."""

    def __init__(self, server: Server) -> None:
        self._server = server
        rows = server.control.rows("SELECT ID, CHARACTER_SET_NAME FROM information_schema.COLLATIONS")
        # In MariaDB, COLLATIONS has no id for a collation that is shared by several character sets.
        if any(number is None for number, _ in rows):
            rows = server.control.rows(
                "SELECT ID, CHARACTER_SET_NAME FROM information_schema.COLLATION_CHARACTER_SET_APPLICABILITY"
            )
        self.by_collation: dict[int, str] = {int(number): name for number, name in rows}
        widths = server.control.rows("SELECT CHARACTER_SET_NAME, MAXLEN FROM information_schema.CHARACTER_SETS")
        self.widths: dict[str, int] = {name: int(width) for name, width in widths}
        self._known: dict[str, dict[int, str]] = {}

    def decoder(self, charset: str) -> Decoder:
        codec = _UNICODE.get(charset)
        if codec is None:
            return partial(self._translated, charset, self._known.setdefault(charset, {}))
        return bytes.decode if codec == "utf-8" else partial(bytes.decode, encoding=codec)

    def _translated(self, charset: str, known: dict[int, str], content: bytes) -> str:
        """Decode text in a non-Unicode character set.

        `known` caches the server's conversion of each character. If Python cannot split the text into characters, the
        server converts the whole text.
        """
        codec = _MULTIBYTE.get(charset, "latin-1")
        try:
            text = content.decode(codec)
            if text.encode(codec) != content:
                raise ValueError("the codec decodes two different byte sequences to the same character")
        except ValueError:
            return self._ask(charset, [content])[0]
        new = [character for character in set(text) if ord(character) not in known]
        for start in range(0, len(new), _ASKED_AT_ONCE):
            batch = new[start : start + _ASKED_AT_ONCE]
            known.update(zip(map(ord, batch), self._ask(charset, [char.encode(codec) for char in batch]), strict=True))
        return text.translate(known)

    def _ask(self, charset: str, values: list[bytes]) -> tuple[str, ...]:
        """Let the server convert byte strings from a character set to Unicode. An invalid string gives "?"."""
        texts = (f"CONVERT(CONVERT(x'{value.hex()}' USING {quoted(charset)}) USING utf8mb4)" for value in values)
        [row] = self._server.control.rows(f"SELECT {', '.join(texts)}")
        return tuple("?" if text is None else text for text in row)
