"""Checks that a stored value fits into a changelog record.

The check runs before the commit, so that only the input record that caused the large value fails.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

_SETTING = "message.max.bytes"
_RESERVED_BYTES = 1000  # A value must leave this much room for the rest of its changelog record.


@dataclass(frozen=True, slots=True)
class SizeLimit:
    """The size limit for stored values. `message_bytes` is the largest record that the producer sends."""

    message_bytes: int = 1_000_000

    @classmethod
    def from_settings(cls, settings: Mapping[str, object]) -> SizeLimit:
        """Read the limit from `message.max.bytes`.

        If the setting is invalid, use the default. The producer will report the invalid setting.
        """
        text = str(settings.get(_SETTING, "")).strip()
        return cls(int(text)) if text.isdecimal() else cls()

    def check(self, size: int, table: str) -> None:
        """Raise OverflowError if a value of `size` bytes does not fit into a changelog record."""
        limit = self.message_bytes - min(_RESERVED_BYTES, self.message_bytes // 10)
        if size > limit:
            raise OverflowError(
                f"a value needs {size} bytes in the state of {table}, and the limit is {limit}: "
                f"raise the program's {_SETTING}, and max.message.bytes of its topics"
            )
