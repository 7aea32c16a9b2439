"""Describes how one step or output of an edited program differs from the stored one."""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple


class Severity(IntEnum):
    """How much an edit affects stored state."""

    UNKNOWN = 0  # there is no fingerprint to compare
    FORWARD = 1  # the change can apply from now on
    MEANING = 2  # the program starts only after a rebuild or with --keep-state
    UNUSABLE = 3  # the program starts only after a rebuild


class Difference(NamedTuple):
    """How a step or an output differs from the stored one. `loss` says what `--keep-state` would lose."""

    severity: Severity
    reason: str
    loss: str = ""

    def including(self, other: Difference | None) -> Difference:
        """Return this difference combined with `other`. Ignore `other` if it is too minor to prevent a start."""
        if other is None or other.severity < Severity.MEANING:
            return self
        return Difference(other.severity, f"{other.reason}, and {self.reason}", f"{other.loss}, and {self.loss}")


MIXED = Difference(Severity.FORWARD, "it holds results of an earlier version of the program")
