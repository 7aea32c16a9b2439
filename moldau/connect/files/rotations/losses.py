"""Handles file content that disappears before it is known to be fully read.

A *generation* identifies one file's content, even after the file is renamed. After a log is truncated or replaced, the
content that was being read may be missing from all files. The source then waits for a copy of that content to appear,
such as a rotated file. If none appears, the source warns that unread lines may be lost.

An overwritten file may have had a last line that was still waiting for its line end. If no copy has that line, it is
sent from memory.
"""

from __future__ import annotations

from collections.abc import Iterable

from moldau.connect.files.following.follow_context import FollowContext
from moldau.connect.files.following.trackers import TrackedFile
from moldau.connect.files.generations import HEAD_BYTES
from moldau.connect.files.gzip_files import GZIP
from moldau.connect.files.positions import LineBlock
from moldau.connect.files.rotations.repeats import Copy
from moldau.connect.files.rotations.replacements import Replacements
from moldau.connect.files.rotations.search import RotationSearch

_COMPRESSION_MS = 1_000  # the time of a copy may shift by up to this much when it is compressed


class Losses:
    """Waits for copies of vanished file content, reports losses, and saves unterminated last lines.

    Methods that take a descriptor may raise OSError.
    """

    def __init__(self, context: FollowContext) -> None:
        self._context = context
        self._wait_ms = 0 if context.options.once else context.options.copy_wait_ms
        self._replacements = Replacements(context.files, context.generations, self._wait_ms)
        # Losses that are not reported yet, because a copy of the missing file may still appear. This maps a log's path
        # to the id of the missing content.
        self._unreported: dict[str, str] = {}
        # By log path: the last line of an overwritten file, kept while the search for a copy continues.
        self._last_lines: dict[str, LineBlock] = {}
        self._rescued: list[LineBlock] = []
        # Prevents repeated warnings about the same copy. It maps a log's path to the size and time of the copy that was
        # reported last.
        self._doubted: dict[str, tuple[int, int]] = {}

    def take_rescued(self) -> list[LineBlock]:
        """Return and clear the last lines saved from overwritten files. Send them before the new content."""
        blocks = self._rescued
        self._rescued = []
        return blocks

    def note_overwritten(self, tracker: TrackedFile) -> None:
        """Save the unterminated last line of a file that was overwritten.

        The line is held back if a copy of the file may still complete it. Otherwise it is queued for sending.
        """
        if (block := tracker.held_line) is None:
            return
        if self.may_be_completed(block):
            self._last_lines[tracker.key] = block
        else:
            name = block.generation or self._context.generations.new_name(tracker.id, block.data[:HEAD_BYTES])
            self._rescue(block._replace(generation=name))

    def may_be_completed(self, last_line: LineBlock) -> bool:
        """Return whether a copy of the file could still supply the rest of an unterminated last line.

        A copy is recognized by its first lines, so the result is False if no earlier line was read. It is also False
        for files that may be rewritten as a whole, such as exports.
        """
        return bool(last_line.generation) and self._context.generations.checksums is None

    def note_search(self, key: str, search: RotationSearch) -> None:
        """Report a loss if a search of a log's rotated files did not find the file that was read last.

        If a copy of that file may still arrive, schedule another search instead.
        """
        context = self._context
        now_ms = self._context.clock.now_ms
        self._unreported.pop(key, None)
        # If a log was replaced, wait for a copy of its old content. Do not wait for data files (which have checksums).
        if search.replaced is not None and context.generations.checksums is None:
            self._replacements.expect(key, search.replaced, now_ms)
            context.searches.expect_late_copy(key, search.replaced, now_ms)
        else:
            self._replacements.end(key)
        if now_ms < (deadline_ms := self._replacements.deadline_ms(key)):
            context.searches.retry_at(key, deadline_ms)
            if search.lost is not None:
                self._unreported[key] = search.lost
            return
        for tracker in context.trackers.of(key) if deadline_ms else ():
            tracker.exhausted &= tracker.generation is not None
        if search.lost is not None:
            self._report(search.lost, path_exists=search.log.exists, is_final=not search.files.incomplete)

    def note_copies(self, key: str, copies: Iterable[Copy]) -> None:
        """Warn about rotated files that may have been wrongly skipped as copies of the log.

        A rotated file is skipped as a copy if the log begins with the same lines. But the log may have been truncated,
        and the application may have written those lines again. They were then written twice, but read only once.
        """
        context = self._context
        now_ms = self._context.clock.now_ms
        for copy in sorted(copies, key=lambda copy: copy.made_ms):
            size, made_ms = self._doubted.get(key, (0, 0))
            # Check a new, uncompressed copy again later, because logrotate may be about to truncate the log. A
            # compressed copy needs no wait, because compression comes after the truncation.
            if abs(now_ms - copy.made_ms) < self._wait_ms and not copy.path.endswith(GZIP):
                context.searches.retry_at(key, copy.made_ms + self._wait_ms)
            elif copy.is_continued and copy.made_ms > made_ms + (copy.size == size) * _COMPRESSION_MS:
                self._doubted[key] = copy.size, copy.made_ms
                context.notices.doubtful_copies.append(copy.path)

    def note_found(self, key: str, generation: str) -> None:
        """Withdraw the loss warning for a file, because its content (`generation`) was found."""
        self._context.generations.set_closed(generation, closed=False)
        self._context.searches.note_found(key, generation)
        self._context.notices.left_out.pop(self._place_of(generation), None)
        if key in self._last_lines and self._last_lines[key].generation == generation:
            del self._last_lines[key]

    def completed_copy(self, tracker: TrackedFile, handle: int) -> str | None:
        """Check whether a new file is a complete copy of the file that it replaced.

        If so, return the id of that content (its generation), so that reading can resume. Otherwise return None.
        """
        generation = self._replacements.awaited(tracker.key) if tracker.path == tracker.key else None
        if generation is None or not self._context.generations.is_in(generation, handle):
            return None
        self._replacements.end(tracker.key)
        self._unreported.pop(tracker.key, None)
        return generation

    def is_incomplete_copy(self, tracker: TrackedFile, handle: int) -> bool:
        """Return whether a new file must wait, because it may be an unfinished copy of the file it replaced."""
        generation = self._replacements.awaited(tracker.key) if tracker.path == tracker.key else None
        is_early = self._context.clock.now_ms < self._replacements.deadline_ms(tracker.key)
        return generation is not None and is_early and self._replacements.is_partial_copy(generation, handle)

    def note_new_generation(self, tracker: TrackedFile, handle: int) -> None:
        """Stop waiting for a copy of a replaced file, because a new file is now read from its start.

        Report any loss that was postponed during the wait. Also add a notice if the new file seems to repeat lines that
        were already read.
        """
        generations = self._context.generations
        if tracker.path == tracker.key:
            if generations.checksums is None and self._replacements.repeats_lines(tracker.key, handle):
                self._context.notices.reread.append(tracker.path)
            self._replacements.end(tracker.key)
        if (missing := self._unreported.pop(tracker.key, None)) is not None and missing in generations.positions:
            self._report(missing, path_exists=True, is_final=True)

    def _report(self, generation: str, *, path_exists: bool, is_final: bool) -> None:
        """Warn that a file has disappeared, so that its unread lines are lost. `generation` identifies the file.

        With `is_final`, the file is also marked as closed, and its saved unterminated last line is sent.
        """
        key = self._context.generations.positions[generation].key
        if is_final and (block := self._last_lines.pop(key, None)) is not None and block.generation == generation:
            self._rescue(block)
        self._context.generations.set_closed(generation, closed=is_final)
        what = "rotated or truncated" if path_exists else "moved or removed"
        self._context.notices.left_out[self._place_of(generation)] = (
            f"the file was {what} and its old content was not found; any unread lines are lost"
            + (". Any later rotations that were not found are also lost" if path_exists else "")
        )

    def _rescue(self, block: LineBlock) -> None:
        """Queue a file's last line that was saved in memory, and advance the file's read position past it."""
        self._context.generations.remember(block.generation, block.position(self._context.clock.now_ms))
        self._rescued.append(block)

    def _place_of(self, generation: str) -> str:
        """Return a file's path and read position as text for a warning. `generation` identifies the file."""
        position = self._context.generations.positions[generation]
        return f"{position.key} after byte {position.end}"
