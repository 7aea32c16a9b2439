"""A record fails if it would make a stored value too large.

- `count_distinct`, `quantile` and `collect` store an entry for each value, so a commit writes only the new ones. A
  short session has one entry, and sliding windows have one for each timestamp.
- `min`, `max`, `first`, `last`, `top` and `bottom` store their result, with at most 512 KiB for each group. With
  updated input, they also store an entry for each row that can still be retracted.
- The other functions store one value for each group. That of an accumulator has at most 512 KiB.

An entry, or a value of `reduce`, may have 1,000 bytes less than the program's `message.max.bytes`, which is 1,000,000
by default. If you raise that setting, also raise `max.message.bytes` of the internal topics. The program stops if the
broker rejects state that is within these limits. A list must also fit into one output record, unless it is exploded.
Do not lower either setting: joins and other steps write internal records of 512 KiB regardless of them.

Implementation:

The size limit of a stored value. It is checked while its record can still fail alone, before the commit.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

_SETTING = "message.max.bytes"
_RESERVED_BYTES = 1000  # for the rest of the changelog record


@dataclass(frozen=True, slots=True)
class SizeLimit:
    """`message_bytes`: the largest record that the program's producer sends."""

    message_bytes: int = 1_000_000

    @classmethod
    def from_settings(cls, settings: Mapping[str, object]) -> SizeLimit:
        """An invalid value is left for the producer to report."""
        text = str(settings.get(_SETTING, "")).strip()
        return cls(int(text)) if text.isdecimal() else cls()

    def check(self, size: int, table: str) -> None:
        """Raises OverflowError."""
        limit = self.message_bytes - min(_RESERVED_BYTES, self.message_bytes // 10)
        if size > limit:
            raise OverflowError(
                f"a value needs {size} bytes in the state of {table}, and the limit is {limit}: "
                f"raise the program's {_SETTING}, and max.message.bytes of its topics"
            )
