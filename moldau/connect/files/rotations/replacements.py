"""If a file is replaced by a longer copy of itself, as with rsync, scp or cp, only the further lines are read.

- The file's rotations may be copied too, with or without gzip. Their last lines can then follow the first lines of the
  new file. The source looks for such a rotation for about 15 minutes, and at each start. It may warn of a loss before
  the rotation arrives.
- rsync's temporary files (`.app.log.Xy12Ab`, `.~tmp~/`) are not read, unless `file` names one.
- An unfinished copy that begins like the old file, for at least 128 bytes, has `files.copy.wait.ms` to reach the last
  line that was read. `--once` does not wait.
- With rsync's `--backup`, the old file must get the default name, `app.log~`.
- If the copy takes longer, or the old file has another name, the copy is read from its beginning. The source warns and
  counts `reread_files`, except for plain data.

Implementation:
scp, cp and rsync's --inplace and --partial leave a file that is shorter than what was read from its predecessor. With
--backup, rsync first renames the predecessor, as a rotation does. The new file continues the old generation if it
comes to have that generation's head and last line. While it is too short to tell, it is not read, for a limited time.
"""

from __future__ import annotations

from typing import NamedTuple

from moldau.connect.files.file_system import LogFiles
from moldau.connect.files.generations import HEAD_BYTES, SHORTEST_HEAD, FileGenerations, has_head, head_of

COPY_WAIT_MS = 10_000
BACKUP_SUFFIX = "~"


class _Awaited(NamedTuple):
    generation: str
    until_ms: int


class Replacements:
    """The generations that may return under their own path, by key. Methods that take a descriptor raise OSError."""

    def __init__(self, files: LogFiles, generations: FileGenerations, wait_ms: int) -> None:
        self._files = files
        self._generations = generations
        self._wait_ms = wait_ms
        self._awaited: dict[str, _Awaited] = {}

    def expect(self, key: str, generation: str, now_ms: int) -> None:
        """Note that a generation has left its path, and that no rotation has it."""
        if self.awaited(key) != generation and head_of(generation)[0] >= SHORTEST_HEAD:
            self._awaited[key] = _Awaited(generation, now_ms + self._wait_ms)

    def end(self, key: str) -> None:
        self._awaited.pop(key, None)

    def awaited(self, key: str) -> str | None:
        awaited = self._awaited.get(key)
        return awaited.generation if awaited and awaited.generation in self._generations.positions else None

    def deadline_ms(self, key: str) -> int:
        """Return until when a copy may take to arrive; 0 if none is expected."""
        return 0 if self.awaited(key) is None else self._awaited[key].until_ms

    def is_partial_copy(self, generation: str, handle: int) -> bool:
        """Return whether a file begins like a generation, but ends before the last line that was read from that."""
        is_shorter = self._files.fstat(handle).size < self._generations.positions[generation].end
        return is_shorter and self._begins_like(generation, handle)

    def repeats_lines(self, key: str, handle: int) -> bool:
        """Return whether a file that is about to be read from its start seems to be a copy of its predecessor."""
        last = next(reversed(self._generations.by_key.get(key, {})), None)
        if last is None or not self._begins_like(last, handle):
            return False
        return last == self.awaited(key) or self._generations.is_in(last, handle)

    def _begins_like(self, generation: str, handle: int) -> bool:
        is_telling = head_of(generation)[0] >= SHORTEST_HEAD
        return is_telling and has_head(generation, self._files.pread(handle, HEAD_BYTES, 0))
