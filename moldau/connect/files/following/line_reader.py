"""Files are read in lines, which end with LF or CR LF. In a file without any LF, they end with CR.

A last line without a line end is read after `last.line.wait.ms`. If the line continues later, its rest becomes another
record, with a warning and the counter `split_lines`. `--once` reads such a line immediately, and warns if the file
changed within the last minute.

Implementation:
Turns the unread bytes of a followed file into blocks of lines, and moves its position.

A last line without its newline is returned only on request. If it continues later, its rest is a line of its own. A
line longer than `line_max_bytes` is returned in marked pieces. A newline that follows either is not an empty line.
"""

from __future__ import annotations

from collections.abc import Callable

from moldau.connect.files.file_system import SAMPLE_BYTES, UTF_16, FileId, FileStat, OsLogFiles, why_not_text
from moldau.connect.files.following.follow_context import IDLE_MS, FollowContext
from moldau.connect.files.following.trackers import TrackedFile
from moldau.connect.files.generations import HEAD_BYTES
from moldau.connect.files.gzip_files import GZIP
from moldau.connect.files.oversized import boundary_before
from moldau.connect.files.positions import LineBlock, last_line_end, whole_characters
from moldau.connect.files.rotations.losses import Losses

_READ_BYTES = 1 << 17  # bytes per read, unless a line is longer: data that fits the CPU cache splits twice as fast
_LONG_READ_BYTES = 1 << 19  # without a line feed in this many bytes, lines may end with CR
_HEADER_LINES = 32  # for the titles above a header, and some rows to compare it with
_EDGE_BYTES = 1 << 16  # where a file's first or last line is looked for


class LineReader:
    """A file that no longer holds what was read from it gives no block and is dropped, so that a scan finds it anew."""

    def __init__(self, context: FollowContext, losses: Losses) -> None:
        self._context = context
        self._files = context.files
        self._losses = losses
        self._not_text: dict[FileId, tuple[str, int]] = {}  # with their path and size

    def next_lines(self, tracker: TrackedFile) -> LineBlock | None:
        return self._guarded(tracker, self._read)

    def last_line(self, tracker: TrackedFile) -> LineBlock | None:
        """Return the file's last line, which has no newline."""
        return self._guarded(tracker, self._last_line)

    def hold_last_line(self, tracker: TrackedFile) -> None:
        """Keep a copy of a last line that waits for its newline, in case the file is overwritten."""
        if tracker.held_line is None and tracker.stat.size - tracker.offset <= _EDGE_BYTES:
            tracker.held_line = self._guarded(tracker, self._unterminated)

    def verify(self, tracker: TrackedFile) -> None:
        self._guarded(tracker, lambda _tracker, _handle: None)

    def resume(self, tracker: TrackedFile, handle: int, generation: str) -> None:
        """Continue a generation in this file. Raises OSError."""
        tracker.generation, tracker.position = generation, self._context.generations.positions[generation]
        self._losses.note_found(tracker.key, generation)
        tracker.encoding, tracker.offset = self._encoding_of(self._files.pread(handle, 2, 0)), tracker.position.end
        feed = "\n".encode(tracker.encoding)
        tracker.line_ended = self._files.pread(handle, len(feed), max(0, tracker.offset - len(feed))) == feed

    def is_not_text(self, path: str, stat: FileStat) -> bool:
        """Return whether this was found earlier. With another name or a smaller size it is another file."""
        name, size = self._not_text.get(stat.id, ("", 0))
        return name == path and (stat.size == size or stat.size > size >= SAMPLE_BYTES)

    def _guarded(self, tracker: TrackedFile, read: Callable[[TrackedFile, int], LineBlock | None]) -> LineBlock | None:
        context = self._context
        try:
            handle = context.trackers.handle(tracker)
            if self._is_intact(tracker, handle):
                return read(tracker, handle)
        except FileNotFoundError:
            context.searches.note_move(tracker.key, context.clock.now_ms)
            return None
        except OSError as error:
            context.notices.left_out[tracker.path] = error.strerror or "unreadable"
        else:
            context.searches.note_move(tracker.key, context.clock.now_ms)
            self._losses.note_overwritten(tracker)
        context.trackers.remove(tracker)
        return None

    def _is_intact(self, tracker: TrackedFile, handle: int) -> bool:
        if tracker.path.endswith(GZIP):  # it does not change, and reading backwards in it is slow
            return True
        held = tracker.held_line
        is_final = held is not None and not self._losses.may_be_completed(held)
        if held is not None and is_final and self._files.pread(handle, len(held.data), held.start) != held.data:
            return False
        if tracker.generation is None or tracker.position is None:
            head = tracker.searched_head
            is_same = not head or self._files.pread(handle, len(head), 0) == head
            return is_same and self._files.fstat(handle).size >= tracker.stat.size
        return self._context.generations.matches(tracker.generation, tracker.position, handle)

    def _read(self, tracker: TrackedFile, handle: int) -> LineBlock | None:
        tracker.held_line = None
        if tracker.generation is None and not self._begins(tracker, handle):
            tracker.exhausted = True
            return None
        if tracker.skip_to and (skipped := self._skip(tracker, handle)) is not None:
            return skipped
        feed, limit = "\n".encode(tracker.encoding), self._context.options.line_max_bytes
        size = min(_READ_BYTES, limit)
        while True:
            data = self._unread(tracker, handle, size)
            tracker.exhausted = len(data) < size
            if end := last_line_end(data, feed):
                return self._lines(tracker, handle, data[:end], "\n")
            may_be_cr = tracker.exhausted or size >= min(_LONG_READ_BYTES, limit)
            if may_be_cr and (end := self._end_of_cr_lines(tracker, handle, data)):
                return self._lines(tracker, handle, data[:end], "\r")
            if tracker.exhausted:
                return None
            if size == limit:
                return self._piece(tracker, handle, data)
            size = min(max(2 * size, _LONG_READ_BYTES), limit)

    def _lines(self, tracker: TrackedFile, handle: int, data: bytes, newline: str) -> LineBlock:
        block = self._block_at(tracker, handle, data, newline)
        if block.long_line is not None:  # its last piece
            block, tracker.exhausted = block.cut(1)[0], False
        block = self._advance(tracker, handle, block)
        tracker.long_line = None
        return block

    def _piece(self, tracker: TrackedFile, handle: int, data: bytes) -> LineBlock:
        if len("\n".encode(tracker.encoding)) == 1:
            data = data[: boundary_before(data.decode("latin-1"), len(data))]
        block = self._block_at(tracker, handle, data[: whole_characters(data, tracker.encoding)])
        if tracker.long_line is None:
            tracker.long_line = block.start
            self._context.notices.long_lines.append(tracker.path)
        return self._advance(tracker, handle, block._replace(long_line=tracker.long_line))

    def _begins(self, tracker: TrackedFile, handle: int) -> bool:
        """Whether a file of which nothing was read can be read now."""
        if (generation := self._losses.completed_copy(tracker, handle)) is not None:
            for holder in self._context.trackers.holders(tracker.key, generation):
                self._context.trackers.remove(holder)
            self.resume(tracker, handle, generation)
        elif self._losses.is_incomplete_copy(tracker, handle):
            return False
        elif not (tracker.stat.size and self._starts_as_text(tracker, handle)):  # a scan must see its first bytes
            tracker.skip_to = 0
            return False
        return True

    def _skip(self, tracker: TrackedFile, handle: int) -> LineBlock | None:
        """Move to the end, or to the start of a line that is still being written."""
        feed = "\n".encode(tracker.encoding)
        size, tracker.skip_to = tracker.skip_to - tracker.skip_to % len(feed), 0
        start = max(tracker.offset, size - _EDGE_BYTES)
        data = self._files.pread(handle, max(0, size - start), start)
        end = last_line_end(data, feed) or last_line_end(data, "\r".encode(tracker.encoding))
        if tracker.age_ms(self._context.clock.now_ms) >= IDLE_MS or (not end and start > tracker.offset):
            end = len(data)
        if not end:
            return None
        first = last_line_end(data, feed, end - len(feed))
        tracker.offset = start + first
        tracker.exhausted = start + end == tracker.stat.size
        return self._advance(
            tracker, handle, self._block_at(tracker, handle, data[first:end])._replace(is_skipped=True)
        )

    def _end_of_cr_lines(self, tracker: TrackedFile, handle: int, data: bytes) -> int:
        """The end of the last line in `data`, which has no line feed, if the file ends its lines with CR; else 0."""
        feed = "\r".encode(tracker.encoding)
        end = last_line_end(data, feed)
        if not end:
            return 0
        head = self._files.pread(handle, SAMPLE_BYTES, 0) if tracker.offset else data
        if last_line_end(head, "\n".encode(tracker.encoding)):
            return 0
        # A CR at the very end may be the first half of CR LF.
        return end if any(last_line_end(part, feed, len(part) - len(feed)) for part in (head, data)) else 0

    def _starts_as_text(self, tracker: TrackedFile, handle: int) -> bool:
        """Find the encoding, and skip the NULs that a writer without O_APPEND leaves after a truncation."""
        head, left_out = self._files.pread(handle, SAMPLE_BYTES, 0), self._context.notices.left_out
        tracker.encoding, tracker.offset = self._encoding_of(head), 0
        width = len("\n".encode(tracker.encoding))
        if head.startswith(b"\0" * width):
            files, is_plain = self._context.plain_files, not tracker.path.endswith(GZIP)
            start = files.data_start(handle) if is_plain and isinstance(files, OsLogFiles) else 0
            while (data := self._files.pread(handle, _LONG_READ_BYTES, start)) and data.count(0) == len(data):
                start += len(data)
            start += len(data) - len(data.lstrip(b"\0"))
            tracker.offset = start - start % width
            head = b"\0" + self._files.pread(handle, SAMPLE_BYTES, start) if data else b""
        if width == 1 and (reason := why_not_text(head)) is not None:
            left_out[tracker.path] = reason
            self._not_text[tracker.id] = (tracker.path, tracker.stat.size)
            self._context.trackers.remove(tracker)
            return False
        if self._not_text.pop(tracker.id, None) is not None:
            left_out.pop(tracker.path, None)
        return bool(head)

    def _unread(self, tracker: TrackedFile, handle: int, most: int) -> bytes:
        """Up to `most` bytes after what was already returned."""
        if not tracker.line_ended:
            # The last piece may have been a whole line whose end was not written yet.
            both = "\r\n".encode(tracker.encoding)
            width = len(both) // 2
            after = self._files.pread(handle, 2 * width, tracker.offset)
            if len(after) < width or after == both[:width]:
                return b""
            skipped = 2 * width if after == both else width if after[:width] == both[width:] else 0
            is_after_cr = self._files.pread(handle, width, max(0, tracker.offset - width)) == both[:width]
            # After a restart, only its length tells that the last block was a piece of a long line.
            is_short = tracker.position is not None and tracker.offset - tracker.position.start < _READ_BYTES
            if is_short and not (skipped or is_after_cr) and tracker.long_line is None:
                self._context.notices.split_lines[tracker.path] = True
            tracker.offset += skipped
            tracker.line_ended, tracker.long_line = True, None if skipped else tracker.long_line
        room = most if tracker.limit is None else min(most, tracker.limit - tracker.offset)
        return self._files.pread(handle, room, tracker.offset) if room > 0 else b""

    def _unterminated(self, tracker: TrackedFile, handle: int) -> LineBlock | None:
        data = self._unread(tracker, handle, self._context.options.line_max_bytes)
        if not data or last_line_end(data, "\n".encode(tracker.encoding)):
            return None
        # Its writer may have stopped within a character.
        size = len(data) if self._context.options.once else whole_characters(data, tracker.encoding)
        return self._block_at(tracker, handle, data[:size])

    def _last_line(self, tracker: TrackedFile, handle: int) -> LineBlock | None:
        block, options = self._unterminated(tracker, handle), self._context.options
        if block is None or (options.once and self._files.fstat(handle).size != tracker.limit):
            return None
        if options.once and not options.last_line_wait_ms and tracker.age_ms(self._context.clock.now_ms) < IDLE_MS:
            self._context.notices.split_lines[tracker.path] = False
        return self._advance(tracker, handle, block)

    def _block_at(self, tracker: TrackedFile, handle: int, data: bytes, newline: str = "\n") -> LineBlock:
        """The block of the bytes at the file's offset. Its generation is empty until the file has one."""
        if (tracker.position is not None or tracker.searched_head) and not self._is_intact(tracker, handle):
            raise FileNotFoundError(tracker.path)  # truncated since the last check: `data` may be from its successor
        if self._context.options.reads_headers and (tracker.header is None or tracker.offset < _EDGE_BYTES):
            start = LineBlock("", "", self._files.pread(handle, _EDGE_BYTES, 0), 0, tracker.encoding, newline)
            tracker.header = start.cut(_HEADER_LINES)[0].data  # again while they may have grown
        place = (tracker.key, tracker.generation or "", data, tracker.offset)
        return LineBlock(*place, tracker.encoding, newline, tracker.header, long_line=tracker.long_line)

    def _advance(self, tracker: TrackedFile, handle: int, block: LineBlock) -> LineBlock:
        generations, now_ms = self._context.generations, self._context.clock.now_ms
        if tracker.generation is None:
            end = block.start + len(block.data)
            head = self._files.pread(handle, min(HEAD_BYTES, end), 0) if block.start else block.data[:HEAD_BYTES]
            self._losses.note_new_generation(tracker, handle)
            tracker.generation = generations.new_name(tracker.id, head)
            generations.note_birth(tracker.generation, handle)
            generations.modified_ms[tracker.generation] = tracker.stat.modified_ns // 1_000_000
            block = block._replace(generation=tracker.generation)
        if generations.checksums is not None:
            generations.checksums.add(block, self._files, handle)
        tracker.position, tracker.held_line, tracker.searched_head = block.position(now_ms), None, b""
        tracker.line_ended = block.data.endswith("\n".encode(tracker.encoding))
        tracker.offset, tracker.active_ms = tracker.position.end, now_ms
        generations.remember(tracker.generation, tracker.position)
        return block

    def _encoding_of(self, head: bytes) -> str:
        return next((name for mark, name in UTF_16.items() if head.startswith(mark)), self._context.options.encoding)
