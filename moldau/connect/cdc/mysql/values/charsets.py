"""Decoders for the server's character sets, which give what the server itself gives for the same bytes."""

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
# These only find the boundaries of characters: Python's tables differ from the server's in some places.
_MULTIBYTE = {
    "big5": "big5", "cp932": "cp932", "sjis": "cp932", "eucjpms": "euc_jp", "ujis": "euc_jp",
    "euckr": "cp949", "gb2312": "gbk", "gbk": "gbk", "gb18030": "gb18030",
}  # fmt: skip
_ASKED_AT_ONCE = 500


class Charsets:
    def __init__(self, server: Server) -> None:
        self._server = server
        rows = server.control.rows("SELECT ID, CHARACTER_SET_NAME FROM information_schema.COLLATIONS")
        if any(number is None for number, _ in rows):  # MariaDB's collations that serve several sets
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
        """The server is asked once for each character."""
        codec = _MULTIBYTE.get(charset, "latin-1")
        try:
            text = content.decode(codec)
            if text.encode(codec) != content:
                raise ValueError("the codec has one character for two codes")
        except ValueError:
            return self._ask(charset, [content])[0]
        new = [each for each in set(text) if ord(each) not in known]
        for start in range(0, len(new), _ASKED_AT_ONCE):
            some = new[start : start + _ASKED_AT_ONCE]
            known.update(zip(map(ord, some), self._ask(charset, [each.encode(codec) for each in some]), strict=True))
        return text.translate(known)

    def _ask(self, charset: str, values: list[bytes]) -> tuple[str, ...]:
        texts = (f"CONVERT(CONVERT(x'{each.hex()}' USING {quoted(charset)}) USING utf8mb4)" for each in values)
        return tuple(
            "?" if each is None else each for each in self._server.control.rows(f"SELECT {', '.join(texts)}")[0]
        )
