"""Finds the records that a CDC connector has sent although the database row did not change.

See `serialization.repeated_records`.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping

import numpy as np

from moldau.core.base.log_limiter import LogLimiter
from moldau.serialization.repeated_records import CARRIER, REPEATED_HEADER, REPEATED_TABLE
from moldau.streams.columnar.headers import unpack_headers
from moldau.streams.columnar.records import RecordColumns

logger = logging.getLogger("moldau.streams")

_NAME = REPEATED_HEADER.encode()


def repeated_kinds(records: RecordColumns) -> dict[int, tuple[str, bytes | None]]:
    """Find the records that a CDC connector has sent again although their rows did not change.

    The connector marks each such record with a header. Return these headers, by record index.
    """
    if not records.may_have_header(REPEATED_HEADER) or records.headers is None:
        return {}
    candidates = records.headers.bin.contains(_NAME).arg_true()
    cells = records.headers.gather(candidates).to_list()
    values = {cell: dict(unpack_headers(cell)).get(REPEATED_HEADER) for cell in set(cells)}
    indexed = zip(candidates.to_list(), cells, strict=True)
    return {index: (REPEATED_HEADER, values[cell]) for index, cell in indexed if values[cell] is not None}


def without(records: RecordColumns, indexes: list[int]) -> RecordColumns:
    """Return the records, except those at `indexes`."""
    return records.only(np.delete(np.arange(len(records)), indexes).tolist()) if indexes else records


class TableRows:
    """Filters change data capture records for a reader that keeps the latest row of each key in a partition.

    It warns if the source table was emptied or a new snapshot was taken. The reader cannot tell which rows are gone in
    these cases.
    """

    def __init__(self, topic: str, partition: int) -> None:
        """Create a filter for the change events of one partition."""
        self._place = topic, partition
        self._warnings = LogLimiter(logger)

    def taken(self, records: RecordColumns, kinds: Mapping[int, tuple[str, bytes | None]]) -> RecordColumns:
        """Return the records without the placeholders that only signal an empty source table.

        `kinds` is the result of `repeated_kinds`.
        """
        if not self._warnings.logged and not {CARRIER, REPEATED_TABLE}.isdisjoint(kinds.values()):
            self._warnings.warn(
                "the source table of %s-%d was emptied or read again, but this program keeps the rows that were "
                'deleted there. To remove them, read the topic as a table with changes="debezium"',
                *self._place,
            )
        return without(records, [index for index, kind in kinds.items() if kind == CARRIER])
