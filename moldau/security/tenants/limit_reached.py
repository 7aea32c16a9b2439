"""Formats and parses the error message for a limit that a tenant has reached.

All limits use this one wording, so that `limit_in` can recognize it whatever the error code is.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal

_MESSAGE = re.compile(r"Tenant (\S+) is limited by (\S+?)=(-?[0-9]+): (.*)", re.DOTALL)


class LimitReached(NamedTuple):
    """A limit that a tenant has reached. `detail` says what is in use, and what the tenant can do."""

    tenant: str
    setting: str
    value: int
    detail: str

    @property
    def message(self) -> str:
        return f"Tenant {self.tenant} is limited by {self.setting}={self.value}: {self.detail}."

    def refusal(self, code: ErrorCode = ErrorCode.POLICY_VIOLATION) -> Refusal:
        return Refusal(code, self.message)


def limit_in(text: str) -> LimitReached | None:
    """Return the tenant limit that an error message reports, or None."""
    match = _MESSAGE.search(text)
    return match and LimitReached(match[1], match[2], int(match[3]), match[4].removesuffix("."))
