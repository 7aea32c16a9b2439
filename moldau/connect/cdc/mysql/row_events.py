"""Decodes the row events of the binlog.

An event's body has the table number, flags, extra data, the column count, bitmaps of the logged columns, and the rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from moldau.connect.cdc.mysql.binlog_event import Event
from moldau.connect.cdc.mysql.columns import Unreadable
from moldau.connect.cdc.mysql.values import cells
from moldau.connect.cdc.names import TableId

_PARTIAL_UPDATE = 39
# Maps each type of insert event to two flags: whether its header has extra data, and whether its rows are compressed.
_FORMS = {23: (False, False), 30: (True, False), 166: (False, True), 169: (True, True)}
# Maps each type of row event to its operation and those two flags.
# If an insert has type N, the matching update has N + 1 and the delete has N + 2.
_ROWS = {first + number: (op, *form) for first, form in _FORMS.items() for number, op in enumerate("cud")}
OPERATIONS = {kind: facts[0] for kind, facts in _ROWS.items()} | {_PARTIAL_UPDATE: "u"}  # by event type


def row_images(event: Event, table: TableId, readers: Sequence[cells.Reader]) -> list[list[Any]]:
    """Decode the rows of a row event. An update has two images for each row: before and after.

    Raise Unreadable if the server did not log all columns completely.
    """
    body = event.body
    if event.kind == _PARTIAL_UPDATE:
        raise Unreadable(
            f"only a part of a JSON value of {table} was logged. Set binlog_row_value_options='' for all sessions"
        )
    op, has_extra, is_compressed = _ROWS[event.kind]
    count, at = cells.packed_integer(body, 8 + (int.from_bytes(body[8:10], "little") if has_extra else 0))
    size = (count + 7) // 8
    every = (1 << count) - 1
    for _ in range(2 if op == "u" else 1):
        if count != len(readers) or int.from_bytes(body[at : at + size], "little") & every != every:
            raise Unreadable(
                f"a change of {table} was logged without all its columns. Set binlog_row_image=FULL for all sessions"
            )
        at += size
    return cells.rows(readers, cells.inflated(body[at:]) if is_compressed else body[at:])
