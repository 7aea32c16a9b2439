"""Splits a syslog stream into messages (RFC 6587, RFC 5425). The framing may change from one message to the next.

    57 <13>1 2026-...       octet counting: the length, a space, and the message
    <13>Nov 24 ...\\n        a trailer: LF, CR LF or NUL

A length counts as one only before "<", so a plain line that begins with a number stays a line.
"""

from __future__ import annotations

import re

_LENGTH = re.compile(rb"([1-9]\d{0,8}) (?=<)")
_PARTIAL_LENGTH = re.compile(rb"[1-9]\d{0,8} ?")
_LENGTH_AFTER_LINE = re.compile(rb"\n[1-9]\d{0,8} <")
_TRAILERS = b"\r\n\0"


class SyslogFramer:
    """Messages longer than `most` bytes are truncated, as RFC 5424 says, and counted in `truncated`."""

    def __init__(self, most: int) -> None:
        self.truncated = 0
        self._most = most
        self._rest = b""
        self._skipped_bytes = 0  # what is still to come of a truncated message with a length
        self._skips_line = False  # the same, with a trailer

    def feed(self, data: bytes) -> list[bytes]:
        """The messages that `data` completes."""
        data = self._rest + data
        lines = data.replace(b"\0", b"\n")
        messages: list[bytes] = []
        at = self._skip(lines)
        while at < len(data):
            if (length := _LENGTH.match(data, at)) is not None:
                start, size = length.end(), int(length[1])
                if start + min(size, self._most) > len(data):
                    break
                messages.append(data[start : start + min(size, self._most)].rstrip(_TRAILERS))
                self.truncated += size > self._most
                at = start + size
                continue
            counted = _LENGTH_AFTER_LINE.search(lines, at)
            end = lines.rfind(b"\n", at) if counted is None else counted.start()
            if end >= 0:
                messages += self._lines(lines[at : end + 1])
                at = end + 1
                continue
            if len(data) - at > self._most + 1 and not _PARTIAL_LENGTH.fullmatch(data, at):  # 1: a CR may follow
                messages += self._lines(data[at:])
                at, self._skips_line = len(data), True
            break
        self._skipped_bytes += max(0, at - len(data))
        self._rest = data[at:]
        return messages if all(messages) else list(filter(None, messages))

    def finish(self) -> list[bytes]:
        """The last message of a stream that has ended without a trailer, or too early."""
        rest, self._rest = self._rest, b""
        if (length := _LENGTH.match(rest)) is not None:
            self.truncated += 1
            return [rest[length.end() :]]
        return self.datagrams([rest])

    def datagrams(self, datagrams: list[bytes]) -> list[bytes]:
        """Each is one message (RFC 5426)."""
        return self._bounded([message for each in datagrams if (message := each.rstrip(_TRAILERS))])

    def _skip(self, lines: bytes) -> int:
        if self._skips_line:
            end = lines.find(b"\n")
            self._skips_line = end < 0
            return len(lines) if end < 0 else end + 1
        skipped = min(self._skipped_bytes, len(lines))
        self._skipped_bytes -= skipped
        return skipped

    def _lines(self, text: bytes) -> list[bytes]:
        lines = (text.replace(b"\r\n", b"\n") if b"\r" in text else text).split(b"\n")
        if not lines[-1]:
            lines.pop()
        return self._bounded(lines)

    def _bounded(self, messages: list[bytes]) -> list[bytes]:
        if max(map(len, messages), default=0) <= self._most:
            return messages
        self.truncated += sum(len(each) > self._most for each in messages)
        return [each[: self._most] for each in messages]
