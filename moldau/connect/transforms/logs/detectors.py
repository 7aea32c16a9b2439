"""Finds personal data in text, in linear time: email addresses, card numbers, IP addresses, IBANs and phones.

A detector has two searches. `find` is exact. `hints` is a fast prefilter over many values at once, encoded as UTF-8 or
MessagePack. Values without a hint are skipped, so `hints` must never miss a value that `find` could match. This
includes URL-encoded values, in which "+" stands for a space.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Callable, Iterator
from itertools import chain
from typing import NamedTuple

from moldau.connect.transforms.logs.secrets import SIGNS, find_secrets

Spans = Iterator[tuple[int, int]]
Hints = Callable[[bytes], Iterator[int]]


class Detector(NamedTuple):
    """Finds one kind of sensitive data.

    `find` yields the start and end of each match. `hints` is a fast prefilter; without it, every value is searched.
    """

    name: str
    find: Callable[[str], Spans]
    hints: Hints | None = None
    shortest: int = 1  # the minimum length of a match
    reads_escapes: bool = True  # whether a text is also searched with its escapes, such as %40, decoded
    is_delimited: bool = False  # whether the end of a match depends on the surrounding text


def positions(content: bytes, part: bytes) -> Iterator[int]:
    """Yield each position of `part` in `content`, without overlaps."""
    at = content.find(part[:1])  # find the first byte first, because that search is many times faster
    while at >= 0 and (at := content.find(part, at)) >= 0:
        yield at
        at += len(part)


def _hints_by(pattern: bytes) -> Hints:
    finditer = re.compile(pattern).finditer
    return lambda content: (match.start() for match in finditer(content))


def _checked(pattern: str, length_of: Callable[[re.Match[str]], int]) -> Callable[[str], Spans]:
    """Return a search function that finds candidates with `pattern` and validates them with `length_of`.

    `length_of` returns how many characters at the start of a candidate are valid, or 0 to reject it. The pattern must
    match only text of bounded length.
    """
    search = re.compile(pattern).search

    def find(text: str) -> Spans:
        at = 0
        while match := search(text, at):
            at = match.start()
            if length := length_of(match):
                yield at, at + length
            at += 1  # advance by only one, because another match may begin inside this candidate

    return find


# These patterns also accept escapes, which are common in logs. nginx writes a quote as \x22, rsyslog writes a line
# break as #012, and Moldau's sources write a byte that is not UTF-8 as \xfc.
AT_SIGN = re.compile(r"\\?@|%(?:25)?40|\\u0040|\\x40|&#(?:0?64|x40);")
_MARKS = r"\u0300-\u036f\u0900-\u0963\u0981-\u0eff"  # accents and vowel signs, which \w lacks
# Chinese, Japanese and Korean characters, which may touch an email address without a space.
_CJK = r"[\u3040-\u30ff\u4e00-\u9fff\uac00-\ud7af]"
_DOMAIN = re.compile(
    rf"(?:(?>(?:[\w{_MARKS}-]|\\x[89a-f][0-9a-f]){{1,63}})\.){{1,12}}"
    rf"(xn--[\w-]{{1,59}}|[A-Za-z]{{2,63}}+(?={_CJK})|[^\W\d_](?:[^\W\d_]|[{_MARKS}]){{1,62}})"
)
_REVERSED_LOCAL_PART = re.compile(
    rf"[A-Za-z0-9_.%+-]++(?={_CJK})|"
    rf"""(?:[\w{_MARKS}.%+'-]|(?<=[89a-f]x)\\)*(?:[\w%+-]|(?<=[89a-f]x)\\)|"[^"]{{1,64}}\""""
)
_ESCAPE = re.compile(r"\\x[0-7][0-9A-Fa-f]|#0[0-3][0-7]")
# These endings are not top-level domains, so getty@tty1.service and logo@2x.png are not email addresses.
_NO_DOMAINS = {"service", "socket", "slice", "scope", "timer", "mount", "png", "jpg", "jpeg", "gif", "svg", "webp"}


def _emails(text: str) -> Spans:
    """Yield the start and end of each email address, including addresses with an escaped @."""
    if "@" not in text and "40" not in text and "64;" not in text:
        return
    for sign in AT_SIGN.finditer(text):
        domain = _DOMAIN.match(text, sign.end())
        if domain is None or (domain[1] in _NO_DOMAINS and domain[0].count(".") == 1):
            continue
        at = sign.start()
        if local := _REVERSED_LOCAL_PART.match(text[max(0, at - 256) : at][::-1]):
            start = at - local.end()
            escape = _ESCAPE.match(text, start - 1, at - 1) if start else None
            yield escape.end() if escape else start, domain.end()


def _email_hints(content: bytes) -> Iterator[int]:
    return chain.from_iterable(positions(content, part) for part in (b"@", b"%40", b"%2540", b"&#"))


# Card issuers' prefixes and lengths. They rule out timestamps and most ids.
_ISSUED = re.compile(
    r"4(?:\d{12}|\d{15}|\d{18})|(?:5\d|2[2-7])\d{14}|3[47]\d{13}|3[0689](?:\d{12}|\d{14})|(?:35|6\d)\d{14,17}"
)
_DOUBLED = bytes.maketrans(b"0123456789", b"0246813579")
_GROUP = re.compile(r"%20|\\xa0|([0-9]+)")
_HEXADECIMAL = re.compile(r"[0-9a-fA-F]*")
_CARD = (
    r"[2-6](?:(?<![0-9].)(?<![0-9]\..)"
    r"|(?<=%[0-9A-F]{2}.)|(?<=%25[0-9A-F]{2}.)|(?<=\\u[0-9a-fA-F]{4}.)|(?<=\\x[0-9a-fA-F]{2}.)|(?<=[#\\]0[0-7]{2}.))"
    r"[0-9]{3}(?:[0-9]{9,15}|(?:[ +-]|%20)[0-9]{4,6}(?:(?:[ +-]|%20)[0-9]{1,6}){1,3}"
    # A less common separator must be the same between all groups, so that two decimal numbers do not match.
    r"|([._\xa0\u2009-\u2014\u202f\u3000]|\\xa0|  | - )[0-9]{4,6}(?:\1[0-9]{1,6}){1,3})(?![0-9])"
)
# Simplifies a text for a quick search for card numbers. Digits become "0", and separators become spaces. % counts as a
# digit, so that groups separated by %20 form one long number.
_OUTLINE = bytes.maketrans(b"%123456789+-._" + bytes(range(128, 256)), b"0" * 10 + b" " * 132)
_LARGE_INTEGER = re.compile(rb"\xcf(?!\x00\x00[\x00-\x02])")
_LARGE_FLOAT = _hints_by(rb"\xcb[\x42\x43]")


def is_card(digits: str) -> bool:
    """Return whether the digits have a card issuer's prefix and length, and pass the Luhn check."""
    if not _ISSUED.fullmatch(digits):
        return False
    codes = digits.encode()
    return (sum(codes[-1::-2]) + sum(codes[-2::-2].translate(_DOUBLED)) - ord("0") * len(codes)) % 10 == 0


def _card_length(match: re.Match[str]) -> int:
    """Return the length of the valid card number at the start of a candidate, or 0 if there is none."""
    if match[0].isdigit():
        if not is_card(match[0]):
            return 0
        text = match.string
        start, end = match.span()
        around = (_HEXADECIMAL.match(side) for side in (text[max(0, start - 32) : start][::-1], text[end : end + 32]))
        # Digits within a run of 32 or more hexadecimal characters belong to a hash or an id.
        return 0 if end - start + sum(run.end() for run in around if run) >= 32 else end - start
    digits = ""
    length = 0
    for group in _GROUP.finditer(match[0]):  # test after each group, because an expiry date or security code may follow
        digits += group[1] or ""
        if group[1] and len(digits) >= 13 and is_card(digits):
            length = group.end()
    return length


def _card_hints(content: bytes) -> Iterator[int]:
    """Yield positions in UTF-8 or MessagePack data where a card number may be."""
    # Skip JSON numbers that begin with 1. Every record has such a timestamp, and no card number begins with 1.
    outline = content.replace(b'":1', b'":x').translate(_OUTLINE)
    yield from positions(outline, b"0" * 13)
    # Without a third group, the digits are more likely a version or a fraction.
    yield from (at for at in positions(outline, b"0000 0000") if outline.startswith((b"0", b" 0"), at + 9))
    yield from positions(outline, b"0000  ")  # a separator of several bytes
    if b"\xcf" in content:
        for match in _LARGE_INTEGER.finditer(content):
            if is_card(str(int.from_bytes(content[match.end() : match.end() + 8]))):
                yield match.start()
    if b"\xcb" in content:
        yield from _LARGE_FLOAT(content)


_OCTET = r"(?:25[0-5]|2[0-4][0-9]|[01]?[0-9]?[0-9])"
_PORT = r"\.[1-9][0-9]{1,4}(?!\.?[0-9])"  # tcpdump and netstat append the port with a dot
_IPV4 = rf"(?<![0-9])(?<![0-9]\.)(?:{_OCTET}\.){{3}}{_OCTET}(?:(?!\.?[0-9])|(?={_PORT}))"
_IPV6 = r"(?<![0-9A-Za-z])(?:[0-9A-Fa-f]{0,4}:){2,8}(?:(?:[0-9]{1,3}\.){3}[0-9]{1,3}|[0-9A-Fa-f]{0,4})(?![0-9A-Za-z])"


def _ipv6_length(match: re.Match[str]) -> int:
    """Return the length of the valid IPv6 address at the start of a candidate, or 0 if there is none."""
    for text in (match[0], match[0].rpartition(":")[0]):  # also try without a trailing port or colon
        # Exclude names such as Face::add, and fingerprints such as 12:ab:34:cd.
        if any(map(str.isdigit, text)) and ("::" in text or set(map(len, text.split(":"))) != {2}):
            try:
                socket.inet_pton(socket.AF_INET6, text)
            except OSError:
                continue
            return len(text)
    return 0


_IBAN = r"(?<![0-9A-Za-z])[A-Z]{2}[0-9]{2}(?: ?[0-9A-Z]){11,30}(?![0-9A-Za-z])"
_LETTERS_AS_NUMBERS = {ord(" "): "", **{ord("A") + index: str(10 + index) for index in range(26)}}


def _iban_length(match: re.Match[str]) -> int:
    """Return the length of the valid IBAN at the start of a candidate, or 0 if there is none."""
    text = match[0]
    while len(text) - text.count(" ") >= 15:  # drop trailing words one by one, because they may not belong to the IBAN
        if int((text[4:] + text[:4]).translate(_LETTERS_AS_NUMBERS)) % 97 == 1:
            return len(text)
        text = text.rpartition(" ")[0]
    return 0


_PHONE = (
    r"(?<![\w+-])(?:\+[1-9](?:[ ()-]{0,2}[0-9]){7,14}"
    r"|(?:\([2-9][0-9]{2}\) ?|(?:1-)?[2-9][0-9]{2}-)[2-9][0-9]{2}-[0-9]{4})(?![0-9]|-[0-9])"
)


def _secret_hints(content: bytes) -> Iterator[int]:
    lower = content.lower()
    return chain.from_iterable(positions(lower, sign) for sign in SIGNS)


def _whole(match: re.Match[str]) -> int:
    return len(match[0])


BUILT_IN = {
    detector.name: detector
    for detector in (
        Detector("email", _emails, _email_hints, 6),
        Detector("card", _checked(_CARD, _card_length), _card_hints, 13),
        Detector("ipv4", _checked(_IPV4, _whole), _hints_by(rb"\.(?=[0-9]{1,3}\.[0-9]{1,3}\.[0-9])"), 7),
        Detector("ipv6", _checked(_IPV6, _ipv6_length), _hints_by(rb":(?=:|(?:[0-9A-Fa-f]{1,4}:){5})"), 3),
        Detector("iban", _checked(_IBAN, _iban_length), _hints_by(rb"[A-Z](?=[A-Z][0-9]{2}[ +0-9A-Z]{11})"), 15),
        Detector("phone", _checked(_PHONE, _whole), _hints_by(rb"\+(?=[1-9])|-(?<=[0-9]{3}-)(?=[0-9]{4})"), 9),
        Detector("secret", find_secrets, _secret_hints, 6, is_delimited=True),
    )
}
