"""Splits a syslog stream into messages (RFC 6587, RFC 5425). The framing may change from one message to the next.

    57 <13>1 2026-...       octet counting: the length, a space, and the message
    <13>Nov 24 ...\\n        a trailer: LF, CR LF or NUL

A leading number counts as a length only if "<" follows it. A plain line may therefore begin with a number.
"""

from __future__ import annotations

import re

_LENGTH = re.compile(rb"([1-9]\d{0,8}) (?=<)")
_PARTIAL_LENGTH = re.compile(rb"[1-9]\d{0,8} ?")
_LENGTH_AFTER_LINE = re.compile(rb"\n[1-9]\d{0,8} <")
_TRAILERS = b"\r\n\0"


class SyslogFramer:
    """Splits received bytes into syslog messages.

    Messages above the byte limit `most` are truncated, as RFC 5424 says, and counted in `truncated`.
    """

    def __init__(self, most: int) -> None:
        self.truncated = 0
        self._most = most
        self._rest = b""
        self._skipped_bytes = 0  # the bytes still to discard from a truncated, octet-counted message
        self._skips_line = False  # whether the rest of a truncated line must still be discarded

    def feed(self, data: bytes) -> list[bytes]:
        """Add received bytes, and return the syslog messages that are now complete."""
        data = self._rest + data
        lines = data.replace(b"\0", b"\n")
        messages: list[bytes] = []
        at = self._skip(lines)
        while at < len(data):
            if (length := _LENGTH.match(data, at)) is not None:
                start = length.end()
                size = int(length[1])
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
            # Allow one extra byte for the CR of a CR LF.
            if len(data) - at > self._most + 1 and not _PARTIAL_LENGTH.fullmatch(data, at):
                messages += self._lines(data[at:])
                at = len(data)
                self._skips_line = True
            break
        self._skipped_bytes += max(0, at - len(data))
        self._rest = data[at:]
        return messages if all(messages) else list(filter(None, messages))

    def finish(self) -> list[bytes]:
        """Return the unterminated or incomplete last message of a stream that has ended, if there is one."""
        rest = self._rest
        self._rest = b""
        if (length := _LENGTH.match(rest)) is not None:
            self.truncated += 1
            return [rest[length.end() :]]
        return self.datagrams([rest])

    def datagrams(self, datagrams: list[bytes]) -> list[bytes]:
        """Return one message for each non-empty datagram (RFC 5426), truncated to the size limit."""
        return self._bounded([message for datagram in datagrams if (message := datagram.rstrip(_TRAILERS))])

    def _skip(self, lines: bytes) -> int:
        """Return how many leading bytes to discard because they belong to a message that was truncated."""
        if self._skips_line:
            end = lines.find(b"\n")
            self._skips_line = end < 0
            return len(lines) if end < 0 else end + 1
        skipped = min(self._skipped_bytes, len(lines))
        self._skipped_bytes -= skipped
        return skipped

    def _lines(self, text: bytes) -> list[bytes]:
        """Split received bytes into one syslog message per line, and truncate oversized messages."""
        lines = (text.replace(b"\r\n", b"\n") if b"\r" in text else text).split(b"\n")
        if not lines[-1]:
            lines.pop()
        return self._bounded(lines)

    def _bounded(self, messages: list[bytes]) -> list[bytes]:
        """Truncate the messages that exceed the size limit, and count them."""
        if max(map(len, messages), default=0) <= self._most:
            return messages
        self.truncated += sum(len(message) > self._most for message in messages)
        return [message[: self._most] for message in messages]
