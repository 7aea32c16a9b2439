"""The one wording for a limit that a tenant has reached."""

from __future__ import annotations

from typing import NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal


class LimitReached(NamedTuple):
    """`setting` and `value` are the limit. `detail` says what is in use, and what the tenant can do."""

    tenant: str
    setting: str
    value: int
    detail: str

    @property
    def message(self) -> str:
        return f"Tenant {self.tenant} is limited by {self.setting}={self.value}: {self.detail}."

    def refusal(self, code: ErrorCode = ErrorCode.POLICY_VIOLATION) -> Refusal:
        return Refusal(code, self.message)
