r"""Lets the built-in redaction patterns match through up to three levels of escapes.

It decodes the escapes of URLs, JSON, nginx and rsyslog, and skips colour codes. Matches are mapped back to the original
text, so the text around a match keeps its escapes.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from urllib.parse import unquote_to_bytes

from moldau.connect.transforms.logs.detectors import Detector
from moldau.connect.transforms.removal.assignments import Span
from moldau.connect.transforms.removal.occurrences import MOST_LEVELS, TextForm

# Each escaped ASCII character is decoded separately, so that a match does not include neighbouring escapes. The escapes
# \" and \\ are not decoded, because they hide no data and show where a secret ends.
_ESCAPE = re.compile(
    r"%[0-7][0-9a-fA-F]|%[89a-fA-F][0-9a-fA-F](?:%[89a-fA-F][0-9a-fA-F])*|#0[0-3][0-7]|\x1b\[[0-9;:]{0,32}[mK]"
    r"|\\(?:[nrt/]|x[0-7][0-9a-fA-F]|x[89a-fA-F][0-9a-fA-F](?:\\x[89a-fA-F][0-9a-fA-F])*"
    r"|u(?![dD][89a-fA-F])[0-9a-fA-F]{4})"
)
# Matches a plus that stands for a space in a URL's query, but not the plus of a time zone offset.
_PLUS = re.compile(r"\+(?<=\S.)(?=\S)(?![0-9]{2}:[0-9]{2})")
_QUERY_ESCAPE = re.compile(f"{_ESCAPE.pattern}|{_PLUS.pattern}")
_LONGEST_ESCAPE = len(r"\u0022")
_PERCENT_ESCAPE = re.compile(rb"%[0-9a-fA-F]{2}")
# Matches a MessagePack length byte of 37, which looks like "%". These byte sequences never occur in UTF-8.
_PACKED_LENGTH = re.compile(rb"%(?:(?<=[\xc4\xd9]%)|(?<=[\xc5\xda][\x00-\x7f]%))")


def decoded_forms(text: str) -> Sequence[TextForm]:
    """Return the forms of a text after decoding each level of escapes, or () if it has no escapes."""
    if _QUERY_ESCAPE.search(text) is None:
        return ()
    forms = []
    form = TextForm(text)
    for _ in range(MOST_LEVELS):
        if _PLUS.search(form.text):
            forms.append(form.decoded(_QUERY_ESCAPE))
        if _ESCAPE.search(form.text) is None:
            break
        forms.append(form := form.decoded(_ESCAPE))
    return forms


def matches_in(detector: Detector, text: str, forms: Sequence[TextForm]) -> dict[Span, str]:
    """Return the spans of the matches in a text and in its `decoded_forms`, each with its decoded text."""
    matches = {(start, end): text[start:end] for start, end in detector.find(text)}
    for form in forms if detector.reads_escapes else ():
        starts = {end: start for start, end in matches}
        delimited = {start for start, _ in matches} if detector.is_delimited else ()
        for first, last in detector.find(form.text):
            start = form.original(first, is_end=False)
            end = form.original(last, is_end=True)
            if start in delimited:
                continue  # a decoded quote or bracket is a part of the value, and does not delimit it
            if end in starts and _is_in_escape_before(text, starts[end], start):
                matches.pop((starts[end], end), None)  # %208.8.8.8 is a space and 8.8.8.8, not 208.8.8.8
            matches[start, end] = form.text[first:last]
    return matches


def percent_decoded(content: bytes) -> bytes | None:
    """Decode the URL escapes in UTF-8 or MessagePack data. Return None if it has none."""
    if _PERCENT_ESCAPE.search(content) is None:
        return None
    content = _PACKED_LENGTH.sub(b" ", content)
    for _ in range(MOST_LEVELS):
        is_nested = b"%25" in content
        content = unquote_to_bytes(content)
        if not is_nested:
            break
    return content


def _is_in_escape_before(text: str, position: int, end: int) -> bool:
    """Return whether `position` lies inside an escape sequence that ends at `end`."""
    starts = range(max(0, end - _LONGEST_ESCAPE), position + 1)
    return position < end and any(_ESCAPE.fullmatch(text, start, end) for start in starts)
