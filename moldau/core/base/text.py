"""Decodes text files: UTF-8 with or without a byte order mark, UTF-16 and UTF-32, with LF or CR LF.

`decode_text` decodes a whole file, and `LineSplitter` decodes a stream. Text without a byte order mark is normally
UTF-8. Other code pages cannot be detected and are never guessed. Such text causes an error that gives the line number
and says how to convert the file.
"""

from __future__ import annotations

import codecs

from moldau.core.base.errors import ConfigError

# The largest record that librdkafka allows (the maximum of message.max.bytes).
LONGEST_LINE = 1_000_000_000

# UTF-32 comes first, because its little-endian mark starts with the mark of UTF-16.
_MARKS = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)


class TextDecodeError(ConfigError):
    """A file is not text in a detectable encoding. The message names the file, the line and the fix."""


def decode_text(content: bytes, name: str) -> str:
    """Decode a text file and convert CR LF to LF. Raise TextDecodeError, which mentions `name`, if that fails."""
    encoding, mark = _detect_bom(content) or (_encoding_without_bom(content), b"")
    try:
        text = content[len(mark) :].decode(encoding)
    except UnicodeDecodeError as error:
        before = error.object[: error.start].decode(encoding, "replace")
        raise _decode_error(name, before.count("\n") + 1, encoding, error) from None
    if "\0" in text:
        line = text[: text.index("\0")].count("\n") + 1
        raise TextDecodeError(f"{name}, line {line}: a NUL character: this is not a text file; use a UTF-8 text file")
    return text.replace("\r\n", "\n")


class LineSplitter:
    """Splits a byte stream into UTF-8 lines, without byte order mark and line endings. Raises TextDecodeError.

    Input without a byte order mark is not decoded, because its lines may be binary data. A CR before an LF or at the
    very end is part of the line ending.
    """

    def __init__(self, name: str, longest: int = LONGEST_LINE) -> None:
        self.lines = 0  # the number of lines returned so far
        self._name = name
        self._longest = longest
        self._head: bytes | None = b""  # the first bytes, buffered until a byte order mark can be recognized
        self._encoding = "utf-8"
        self._decoder: codecs.IncrementalDecoder | None = None
        self._rest: list[bytes] = []  # pieces of a line that has not ended
        self._rest_bytes = 0

    @property
    def recodes(self) -> bool:
        """Whether the input is transcoded from UTF-16 or UTF-32, which can fail."""
        return self._decoder is not None

    def feed(self, chunk: bytes) -> list[bytes]:
        """Consume `chunk` and return the lines that it completes."""
        if self._head is not None:
            chunk = self._head + chunk
            if any(len(chunk) < len(mark) and mark.startswith(chunk) for mark, _ in _MARKS):
                self._head = chunk
                return []
            chunk = self._begin(chunk)
        return self._split(self._decoded(chunk))

    def end(self) -> list[bytes]:
        """Finish the input and return the remaining lines, including a last line without a line ending."""
        left = self._head or b""
        self._head = None
        lines = self._split(self._decoded(self._begin(left), final=True))
        if self._rest_bytes:
            lines.append(self._joined(b"").removesuffix(b"\r"))
            self.lines += 1
        return lines

    def _begin(self, content: bytes) -> bytes:
        """Choose the encoding from the byte order mark, and return `content` without the mark."""
        self._head = None
        marked = _detect_bom(content)
        if marked is None:
            return content
        self._encoding, mark = marked
        if self._encoding != "utf-8":
            self._decoder = codecs.getincrementaldecoder(self._encoding)()
        return content[len(mark) :]

    def _decoded(self, chunk: bytes, *, final: bool = False) -> bytes:
        """Return `chunk` as UTF-8, transcoding it if the input has another encoding."""
        if self._decoder is None:
            return chunk
        try:
            return self._decoder.decode(chunk, final).encode()
        except UnicodeDecodeError as error:
            before = error.object[: error.start].decode(self._encoding, "replace")
            raise _decode_error(self._name, self.lines + before.count("\n") + 1, self._encoding, error) from None

    def _split(self, content: bytes) -> list[bytes]:
        """Return the lines that `content` completes, and buffer the unfinished rest."""
        end = content.rfind(b"\n")
        if end < 0:
            self._keep(content)
            return []
        whole = self._joined(content[:end])
        self._keep(content[end + 1 :])
        lines = (whole.replace(b"\r\n", b"\n") if b"\r" in whole else whole).split(b"\n")
        lines[-1] = lines[-1].removesuffix(b"\r")
        self.lines += len(lines)
        return lines

    def _keep(self, piece: bytes) -> None:
        """Buffer a piece of an unfinished line. Raise TextDecodeError if the line gets too long."""
        self._rest_bytes += len(piece)
        if self._rest_bytes > self._longest:
            raise TextDecodeError(
                f"{self._name}, line {self.lines + 1}: longer than {self._longest} bytes, the record size limit"
            )
        if piece:
            self._rest.append(piece)

    def _joined(self, last: bytes) -> bytes:
        """Return the buffered pieces followed by `last`, and empty the buffer."""
        whole = b"".join((*self._rest, last)) if self._rest else last
        self._rest = []
        self._rest_bytes = 0
        return whole


def _detect_bom(content: bytes) -> tuple[str, bytes] | None:
    """Detect a leading byte order mark. Return the encoding and the mark, or None if there is no mark."""
    return next(((encoding, mark) for mark, encoding in _MARKS if content.startswith(mark)), None)


def _encoding_without_bom(content: bytes) -> str:
    """Guess the encoding of text that has no byte order mark.

    Text contains no NUL characters, so a zero in the first two bytes indicates UTF-16.
    """
    if len(content) % 2 or content[:2].count(0) != 1:
        return "utf-8"
    return "utf-16-be" if content[0] == 0 else "utf-16-le"


def _decode_error(name: str, line: int, encoding: str, error: UnicodeDecodeError) -> TextDecodeError:
    if encoding != "utf-8":
        return TextDecodeError(
            f"{name}, line {line}: broken {encoding.upper()} text ({error.reason}); save it as UTF-8"
        )
    return TextDecodeError(
        f"{name}, line {line}: byte 0x{error.object[error.start]:02X} is not UTF-8 text; "
        "save it as UTF-8, or convert it with iconv -f WINDOWS-1252 -t UTF-8"
    )
