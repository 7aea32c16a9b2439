"""Holds the options, clock, notices and state that the components of a `FileFollower` share."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from moldau.connect.files.file_system import FileStat, LogFiles
from moldau.connect.files.following.trackers import TrackedFiles
from moldau.connect.files.generations import FileGenerations
from moldau.connect.files.rotations.replacements import COPY_WAIT_MS
from moldau.connect.files.rotations.search_schedule import SearchSchedule

IDLE_MS = 60_000
MAX_LINE_BYTES = 1 << 22
MAX_OPEN_FILES = 500
# The positions of deleted files are forgotten after this time, or per-container and per-day file names would accumulate
# forever. A directory that reappears sooner, such as a network mount, is not read again.
FORGET_MS = 7 * 24 * 3_600_000
# If two polls are further apart than this, files may have been written and moved without being seen.
_WATCHED_MS = 10_000


@dataclass(frozen=True, slots=True)
class FollowOptions:
    """The options that control how files are followed.

    `skips_content(file, is_first_scan)` returns True to skip the existing content of a new file.
    """

    once: bool = False  # read only what exists at the first poll
    encoding: str = "utf-8"  # of files without a byte order mark
    reads_headers: bool = False  # whether blocks carry their file's first lines
    line_max_bytes: int = MAX_LINE_BYTES  # a longer line is returned in pieces
    open_files_max: int = MAX_OPEN_FILES
    last_line_wait_ms: int | None = None  # the wait for a missing newline; by default IDLE_MS, or 0 with `once`
    copy_wait_ms: int = COPY_WAIT_MS  # the wait for a copy that replaces a followed file
    forget_ms: int = FORGET_MS  # how long the positions of a deleted file are kept
    skips_content: Callable[[FileStat, bool], bool] | None = None


@dataclass(slots=True)
class PollClock:
    """The times of a follower's polls. Only the follower sets them."""

    running_since_ms: int | None  # when an earlier follower is known to have run, or else the first poll
    now_ms: int = 0
    polled_ms: int | None = None  # the last poll that has seen all changes

    @property
    def is_first_scan(self) -> bool:
        return self.polled_ms is None

    @property
    def was_watching(self) -> bool:
        """Whether the previous poll was so recent that no file is likely to have come and gone unseen."""
        return self.polled_ms is not None and self.now_ms - self.polled_ms <= _WATCHED_MS


@dataclass(slots=True)
class Notices:
    """The events to warn the user about. The follower adds entries, and its caller removes reported ones."""

    left_out: dict[str, str] = field(default_factory=dict)  # what is not read, and why
    split_lines: dict[str, bool] = field(default_factory=dict)  # by file: True if a line was split, False if it may be
    long_lines: list[str] = field(default_factory=list)  # the file of each line that is returned in pieces
    reread: list[str] = field(default_factory=list)  # files that begin like their predecessor but are read whole
    copied: dict[str, str] = field(default_factory=dict)  # files that are read again, and their earlier paths
    doubtful_copies: list[str] = field(default_factory=list)  # rotated files skipped as copies, maybe wrongly


@dataclass(frozen=True, slots=True)
class FollowContext:
    """The objects that all components of one `FileFollower` share."""

    options: FollowOptions
    clock: PollClock
    notices: Notices
    plain_files: LogFiles
    files: LogFiles  # with gzip files uncompressed
    generations: FileGenerations
    trackers: TrackedFiles
    searches: SearchSchedule
