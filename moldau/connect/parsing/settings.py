"""The settings of parsers, which the file source, the listeners and the Parse transform share."""

from __future__ import annotations

import re
import time
from collections import Counter
from zoneinfo import ZoneInfo

from moldau.connect.parsing import parsers
from moldau.connect.parsing.timestamps import TimestampParser
from moldau.connect.parsing.values import ValueParser
from moldau.connect.settings import Setting


class ParserSettings:
    """A mixin for a connector or a transform. Add `parser_problems` to those of its own check."""

    parser = Setting(
        "parser", str, None, allowed=parsers.NAMES, doc="The format of the lines. Without it they are text."
    )
    parser_regex = Setting("parser.regex", str, None, doc="For parser=regex: (?P<name>...) gives the field `name`.")
    timezone = Setting(
        "timezone", str, None, doc="For times without a zone, such as Europe/Prague. By default local time."
    )

    def parser_problems(self) -> dict[str, str]:
        """What is wrong with these settings, by name."""
        problems = {}
        try:
            re.compile(self.parser_regex or "")
        except re.error as error:
            problems["parser.regex"] = f"invalid regular expression: {error}"
        if (self.parser == "regex") != (self.parser_regex is not None):
            problems["parser.regex"] = "parser.regex and parser=regex must be set together"
        try:
            self.timestamp_parser()
        except (KeyError, ValueError, OSError):
            problems["timezone"] = f"unknown time zone {self.timezone!r}; an example is Europe/Prague"
        return problems

    def timestamp_parser(self) -> TimestampParser:
        """A parser of times in `timezone`."""
        zone = None if self.timezone is None else ZoneInfo(self.timezone)
        return TimestampParser(zone, lambda: time.time_ns() // 1_000_000)

    def value_parser(self, counts: Counter[str]) -> ValueParser:
        """A new parser, for one thread. Without the setting `parser`, each line is just the message."""
        if self.parser is None:
            return ValueParser(None, counts)
        return ValueParser(parsers.LineParsers(self.timestamp_parser()).get(self.parser, self.parser_regex), counts)
