"""What the parts of a follower have in common: its options, its clock, its notices, and the owners of its state."""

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
# Per-container and per-day names would add positions forever. A directory that returns sooner, such as a network
# mount, is not read again.
FORGET_MS = 7 * 24 * 3_600_000
# After a longer time between two polls, files may have been written and moved without being seen.
_WATCHED_MS = 10_000


@dataclass(frozen=True, slots=True)
class FollowOptions:
    """How files are read. `skips_content(file, is_first_scan)`: whether a new file is read only from its end on."""

    once: bool = False  # read only what exists at the first poll
    encoding: str = "utf-8"  # of files without a byte order mark
    reads_headers: bool = False  # whether blocks carry their file's first lines
    line_max_bytes: int = MAX_LINE_BYTES  # a longer line is returned in pieces
    open_files_max: int = MAX_OPEN_FILES
    last_line_wait_ms: int | None = None  # for a missing newline; by default IDLE_MS, and 0 with `once`
    copy_wait_ms: int = COPY_WAIT_MS  # for a copy that replaces a followed file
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
        return self.polled_ms is not None and self.now_ms - self.polled_ms <= _WATCHED_MS


@dataclass(slots=True)
class Notices:
    """What users should be told. The follower adds to them, and its caller removes what it has reported."""

    left_out: dict[str, str] = field(default_factory=dict)  # what is not read, and why
    split_lines: dict[str, bool] = field(default_factory=dict)  # files of which a line came too early, and if surely
    long_lines: list[str] = field(default_factory=list)  # the file of each line that is returned in pieces
    reread: list[str] = field(default_factory=list)  # files that begin like their predecessor but are read whole
    copied: dict[str, str] = field(default_factory=dict)  # files that are read again, and their earlier paths
    doubtful_copies: list[str] = field(default_factory=list)  # rotations that were taken for the start of a later file


@dataclass(frozen=True, slots=True)
class FollowContext:
    options: FollowOptions
    clock: PollClock
    notices: Notices
    plain_files: LogFiles
    files: LogFiles  # with gzip files uncompressed
    generations: FileGenerations
    trackers: TrackedFiles
    searches: SearchSchedule
