"""Recognizes and orders the names of rotated files, such as app.log.1, app.log-20261124 and app.log.2.gz.

Names are only hints. They are used to sort a log's rotated files, and to find rotated files that were never read.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator, Mapping

from moldau.connect.files.file_system import COMPRESSED_NAMES

_ROTATED = re.compile(r"(\.\d{1,3}|[.-]\d{4}-?\d{2}-?\d{2}([.-]?\d+)?(\.backup)?|\.old)(\.gz)?$")
_DATE = re.compile(r"(?<!\d)(?:19|20)\d\d[-_.]?[01]\d[-_.]?[0-3]\d|(?<!\d)1\d{9}")
_MONTH = re.compile(r"(?<!\d)20\d\d[-_.]?[01]\d")
_NUMBERS = re.compile(r"[-_.]?\d+(?:[-_.:T]\d+)*Z?")
_CALENDAR = "jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec|mon|tue|wed|thu|fri|sat|sun"
_WORD = re.compile(r"([A-Za-z0-9]+)")
# Matches rsync's temporary files, whose names end in six random characters. Six digits are taken for a date instead.
# Six lowercase letters are taken for an extension, except after ".log".
_TEMPORARY_COPY = re.compile(r"\.(?:.+\.(?![0-9]{6}|[a-z]{6})|.+\.log\.(?![0-9]{6}))[A-Za-z0-9]{6}|\.~tmp~")
_CLEAR_GAP_NS = 2_000_000_000


def original_path(path: str) -> str:
    """Return a path without its rotation suffix: app.log.1 and app.log.2.gz become app.log."""
    folder, name = os.path.split(path)
    return os.path.join(folder, _ROTATED.sub("", name) or name)


def age_order(path: str) -> int:
    """Return a key that sorts rotated files oldest first: numbers descending, and dates ascending."""
    digits = re.sub(r"\D", "", path[len(original_path(path)) :]) or "1"
    return int(digits) if len(digits) > 3 else -int(digits)


def uncompressed(path: str) -> str:
    """Return a path without its compression extension: app.log.2.gz becomes app.log.2."""
    return os.path.splitext(path)[0] if path.endswith(COMPRESSED_NAMES) else path


def is_temporary_copy(path: str) -> bool:
    """Return whether a path is one of rsync's temporary names, such as `.app.log.Xy12Ab` or `.~tmp~`."""
    return "/." in path and _TEMPORARY_COPY.fullmatch(os.path.basename(path)) is not None


def is_dated(path: str) -> bool:
    """Return whether a file's name contains a date or a Unix timestamp."""
    return _DATE.search(os.path.basename(path)) is not None


def has_month(name: str) -> bool:
    """Return whether a name has a year and then a month: 2026-01, 20260105."""
    return _MONTH.search(name) is not None


def without_numbers(path: str) -> Iterator[str]:
    """Yield the paths that a file may have had before rotation inserted a number or a date.

    For example, app-2026-11-24.1.log gives app.log, among others.
    """
    folder, name = os.path.split(uncompressed(path))
    for match in _NUMBERS.finditer(name):
        starts = [match.start() + at for at, character in enumerate(match[0]) if not at or character in "-_."]
        for start in starts:
            yield os.path.join(folder, (name[:start] + name[match.end() :]).lstrip("-_."))


def is_usual_rotation(path: str, originals: Collection[str]) -> bool:
    """Return whether a path is one of `originals` with a number or a date: app.log.1.gz, app-2026-11-24.log."""
    if path in originals:
        return False
    return original_path(uncompressed(path)) in originals or (
        is_dated(path) and any(name in originals for name in without_numbers(path))
    )


def looks_archived(path: str, original: str) -> bool:
    """Return whether a file's name suggests that it is an archived copy of the log `original`.

    Such a name has a different extension than `original`, contains a date, or contains the log's name.
    """
    name = os.path.basename(path)
    log_name = os.path.basename(original)
    other_extension = os.path.splitext(name)[1] != os.path.splitext(log_name)[1]
    return name != log_name and (other_extension or is_dated(name) or around_stem(name, log_name) is not None)


def around_stem(name: str, original: str) -> tuple[str, str, str] | None:
    """Split `name` into (before, stem, after), where the stem is `original` with or without its extension.

    Return None if `name` does not contain the stem between word boundaries.
    """
    for part in (original, os.path.splitext(original)[0]):
        at = name.find(part)
        if at < 0:
            continue
        before, after = name[:at], name[at + len(part) :]
        if not _same_word(before[-1:], part[:1]) and not _same_word(part[-1:], after[:1]):
            return before, part, after
    return None


def scheme_of(rotated: str, original: str) -> re.Pattern[str]:
    """Return a pattern for the names of a log's rotated files, derived from the example `rotated`.

    Numbers and dates may vary, except within the log's own name, `original`.
    """
    name = uncompressed(rotated)
    before, stem, after = around_stem(name, original) or (name, "", "")
    return re.compile(_varied(before) + re.escape(stem) + _varied(after))


def oldest_first(modified_ns: Mapping[str, int], *, trust_times: bool) -> list[str]:
    """Return the paths of a log's rotated files, oldest first, judging by names and modification times.

    Names with dates are sorted by name. Tools disagree on whether app.log.2 is older or newer than app.log.1, so for
    such names the modification times decide the direction. Without `trust_times`, times that differ by at most two
    seconds count as equal in this decision. All other names are sorted by modification time.
    """
    by_name = sorted(modified_ns, key=lambda path: [int(run) for run in re.findall(r"\d+", os.path.basename(path))])
    if all(map(is_dated, by_name)):
        return by_name
    if all(original_path(path) != path and age_order(path) <= 0 for path in by_name):
        # logrotate gives the newest file the lowest number, Log4j 2 the highest.
        times = [modified_ns[path] for path in by_name]
        ascending = times == sorted(times) and times[-1] - times[0] > (0 if trust_times else _CLEAR_GAP_NS)
        return by_name if ascending else by_name[::-1]
    return sorted(by_name, key=modified_ns.__getitem__)


def _same_word(left: str, right: str) -> bool:
    """Return whether two adjacent characters are both digits or both letters."""
    return (left.isdigit() and right.isdigit()) or (left.isalpha() and right.isalpha())


def _varied(text: str) -> str:
    """Return a regular expression for `text` in which numbers, counters, months and weekdays may vary."""

    def varied(word: str) -> str:
        """Return a regular expression for one word of a rotated file's name.

        For example, the expression for "20261124" matches any number.
        """
        if word.isdigit():
            return r"\d+"
        if re.fullmatch(r"[0-9a-fA-F]{4,}", word) and not word.isalpha():
            return "[0-9a-fA-F]+"
        if re.fullmatch(_CALENDAR, word, re.IGNORECASE):
            return f"(?i:{_CALENDAR})"
        if re.fullmatch("a[a-z]", word):  # a counter in the style of the `split` command: aa, ab, ac
            return "a[a-z]"
        return re.sub(r"\d+", r"\\d+", word)

    return "".join(varied(part) if number % 2 else re.escape(part) for number, part in enumerate(_WORD.split(text)))
