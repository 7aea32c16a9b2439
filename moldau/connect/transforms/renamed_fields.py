"""Detects outdated column names in a transform's settings, after a rename in the source database."""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import lru_cache

import msgspec

from moldau.connect.transforms.base import Record, TransformFailed
from moldau.connect.transforms.debezium.envelope import envelope_of
from moldau.connect.transforms.missed_masks import column_of
from moldau.connect.transforms.step import Step
from moldau.core.base.log_limiter import LogLimiter
from moldau.serialization.changes.snapshot_command import snapshot_command
from moldau.serialization.changes.snapshot_marks import RENAMES_HEADER

logger = logging.getLogger("moldau.connect")

_CACHED_HEADERS = 1000


class RenamedFields:
    """Detects outdated column names in a transform's settings, after a rename in the source table.

    A transform that masks or removes fields then rejects the record, because the column's values would leak under the
    new name. Other transforms only warn.
    """

    def __init__(self, step: Step) -> None:
        self._step = step
        self._names = frozenset(step.transform.named_columns or (field.name for field in step.transform.named_fields))
        # Strict masks also follow the column in a name such as `after.email` or `address.street`.
        self._follows_rows = step.has_strict_masks and bool(step.transform.hidden_fields)
        if self._follows_rows:
            self._names |= {column_of(field.name).partition(".")[0] for field in step.transform.hidden_fields}
        self._warnings = LogLimiter(logger)

    def check(self, record: Record) -> None:
        """Check a transform's input record for a column that the transform knows only by its old name.

        For such a column, a transform that masks or removes data raises TransformFailed. Others log a warning.
        """
        step = self._step
        if not self._names or (header := dict(record.headers).get(RENAMES_HEADER)) is None:
            return
        fields = record.key if step.transform.on_key else record.value
        if step.transform.named_columns and isinstance(fields, dict):
            fields = fields.get("after")
        elif self._follows_rows and not step.transform.on_key and (event := envelope_of(record)):
            fields = event.get("after") or event.get("before")
        for old, new in _escaped(header, self._names):
            if not (isinstance(fields, dict) and new in fields and old not in fields and step.applies_to(record)):
                continue
            problem = (
                f"the source of {record.topic} renamed {old} to {new}, but transforms.{step.name} names only {old}"
            )
            if step.transform.removes_data:
                raise TransformFailed(f"{problem}; add {new} there")
            self._warnings.warn(
                "%s; add %s there, and run %s",
                problem,
                new,
                snapshot_command(),
                key=(record.topic, new),
            )


@lru_cache(_CACHED_HEADERS)
def _escaped(header: bytes, names: frozenset[str]) -> list[tuple[str, str]]:
    """Return the old and new name of each renamed column, according to the header.

    A column is included only if its old name is in `names` and its new name is not.
    """
    present: dict[str, str] = {name: name for name in sorted(names)}
    with suppress(msgspec.DecodeError, TypeError, ValueError):  # ignore an invalid header; a SQL sink reports it
        for old, new, *_ in msgspec.json.decode(header):
            if isinstance(new, str):
                present = {name: new if now == old else now for name, now in present.items()}
    return [(old, new) for old, new in present.items() if new not in names]
