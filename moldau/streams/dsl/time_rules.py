"""Defines a program's rules of event time, and how they combine with the options of a step. Does not import polars.

The steps exist before the settings are known, because the command line is read after the program is imported. A step
therefore keeps its options as they were given, and the plan adds the rules later. Fingerprints cover only the given
options, so a program keeps its state when its rules change.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import NamedTuple

from moldau.core.base import defaults
from moldau.core.base.options import LONG_MAX, option, parse, table
from moldau.streams.dsl.windows import Window, milliseconds

LATE_RECORDS = "moldau.late.records"
REVISE_MS = "moldau.revise.ms"
REVISE_BYTES = "moldau.revise.bytes"
OUTPUT_AHEAD_MS = "moldau.output.ahead.ms"
REBUILD_WINDOWS = "moldau.rebuild.windows"
WINDOW_KEYS = "moldau.window.keys"
FOREVER_MS = 1 << 60


class _DefaultTime(timedelta):
    """A duration that no caller has given. Python may share an object between equal values of its own types."""

    def __repr__(self) -> str:
        return repr(timedelta(seconds=self.total_seconds()))


class _DefaultSize(int):
    """A number of bytes that no caller has given."""


# These objects stand for an option that was not given, so its setting applies. They are recognized by their identity.
DEFAULT_GRACE: timedelta = _DefaultTime(0)
DEFAULT_REVISE_FOR: timedelta = _DefaultTime(hours=24)
DEFAULT_REVISE_BYTES: int = _DefaultSize(64 << 20)


@dataclass(frozen=True, slots=True)
class TimeRules:
    """The settings that decide when results appear, and what happens to a record that arrives after its result."""

    late_records: str = option(
        LATE_RECORDS,
        "drop",
        choices=("drop", "revise"),
        doc="Whether a record that arrives after its grace is dropped, or revises its result.",
    )
    grace_ms: int = option(
        "moldau.grace.ms",
        0,
        at_least=0,
        at_most=FOREVER_MS // 2,
        doc="The `grace` of windows, joins of streams and `OVER`, unless they have their own.",
    )
    revise_ms: int = option(
        REVISE_MS,
        milliseconds(DEFAULT_REVISE_FOR, "revise_for"),
        at_least=0,
        at_most=FOREVER_MS,
        doc="How long a result can be revised, unless its step has `revise_for`.",
    )
    revise_bytes: int = option(
        REVISE_BYTES,
        int(DEFAULT_REVISE_BYTES),
        at_least=0,
        at_most=LONG_MAX,
        doc="How much state each partition of a step keeps only for revisions, unless the step has `revise_bytes`.",
    )
    awaits_quiet: bool = option(
        "moldau.await.quiet.partitions",
        True,
        doc="Whether results wait for a partition that was read to its end, until it has been quiet for `idle`.",
    )
    keeps_late: bool = option(
        "moldau.late.records.keep",
        False,
        doc="Whether records that are dropped because of their time are written to `APP-late-records`, unless their "
        "input has its own `late_records`.",
    )
    output_ahead_ms: int = option(
        OUTPUT_AHEAD_MS,
        FOREVER_MS,
        at_least=0,
        at_most=FOREVER_MS,
        doc="An output record whose timestamp is further ahead of the clock gets the current time instead.",
    )
    rebuild_windows: str = option(
        REBUILD_WINDOWS,
        "keep",
        choices=("keep", "revise"),
        doc="Whether a rebuild after an edit keeps the window results that were already written, or revises them.",
    )
    has_window_keys: bool = option(
        WINDOW_KEYS,
        False,
        doc="Whether the keys of results include their windows, in the topics that the program has not yet written. "
        "If so, a lookup must keep the corrections of each key in order, and an inner global lookup can retract.",
    )

    @property
    def revises(self) -> bool:
        """Whether a late record revises its result."""
        return self.late_records == "revise"


def with_defaults(settings: Mapping[str, str]) -> dict[str, str]:
    """Return a program's settings together with those of its set of defaults. Raise ConfigError for an unknown set."""
    chosen = defaults.chosen_set(settings.get(defaults.SETTING))
    return {**defaults.supplied_settings(chosen, defaults.Part.PROGRAM, settings), **settings}


def time_rules_of(settings: Mapping[str, str]) -> TimeRules:
    """Return the rules that a program's settings choose. Raise ConfigError for an invalid value."""
    return parse(TimeRules, {key: value for key, value in with_defaults(settings).items() if key in table(TimeRules)})


@dataclass(eq=False)
class Timing:
    """Decides when a step's results first appear, and how long they can be revised.

    The given limits are None if the step has none of its own.
    """

    given_grace_ms: int = 0
    has_default_grace: bool = False  # whether the grace of the rules applies instead
    given_revise_ms: int | None = None
    given_revise_bytes: int | None = None
    rules: TimeRules = TimeRules()

    @staticmethod
    def of(grace: timedelta, revise_for: timedelta, revise_bytes: int, *, waits: bool) -> Timing:
        """Check a step's options, and combine them. `waits` is false if the default grace is of no use to the step."""
        if not isinstance(revise_bytes, int) or revise_bytes < 0:
            raise ValueError(f"revise_bytes must be a number of bytes, not {revise_bytes!r}")
        revise_ms = None if revise_for is DEFAULT_REVISE_FOR else milliseconds(revise_for, "revise_for")
        size = None if revise_bytes is DEFAULT_REVISE_BYTES else revise_bytes
        return Timing(milliseconds(grace, "grace"), waits and grace is DEFAULT_GRACE, revise_ms, size)

    @property
    def grace_ms(self) -> int:
        """How long a result waits for records that are out of order."""
        if not self.has_default_grace:
            return self.given_grace_ms
        # A join's own default grace is its time bound. Without revisions, a shorter one would drop records.
        return self.rules.grace_ms if self.rules.revises else max(self.rules.grace_ms, self.given_grace_ms)

    @property
    def revise_ms(self) -> int:
        return self.rules.revise_ms if self.given_revise_ms is None else self.given_revise_ms

    @property
    def revise_bytes(self) -> int:
        return self.rules.revise_bytes if self.given_revise_bytes is None else self.given_revise_bytes

    @property
    def closed_age_ms(self) -> int:
        """How long a step keeps a result that is not final. If late records revise, `RevisionHorizon` decides that."""
        return FOREVER_MS if self.rules.revises else self.revise_ms


class Revisions(NamedTuple):
    """Describes a step whose results wait for event time, and can be revised.

    A record affects the results up to the end of its last `window`, or only those of its own time if that is None.
    `takes_any_time` says that even a very old record is of use, as an old price is to an as-of join.
    """

    timing: Timing
    window: Window | None = None
    takes_any_time: bool = False
