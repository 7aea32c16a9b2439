"""Defines a binlog event with a decoded header, and the event types. The types of row events are in `row_events`."""

from __future__ import annotations

from typing import NamedTuple

QUERY, ROTATE, FORMAT, XID, LOAD, TABLE_MAP, INCIDENT, HEARTBEAT, ROWS_QUERY = 2, 4, 15, 16, 18, 19, 26, 27, 29
GTID, ANONYMOUS_GTID, XA_PREPARE, PAYLOAD, TAGGED_GTID = 33, 34, 38, 40, 42
ANNOTATION, MARIADB_GTID, COMPRESSED_QUERY = 160, 162, 165
TRANSACTION_STARTS = frozenset({GTID, ANONYMOUS_GTID, TAGGED_GTID, MARIADB_GTID})


class Event(NamedTuple):
    kind: int
    time_s: int
    server_id: int
    start: int
    end: int  # 0 if the event is not in the file
    body: bytes
    flags: int = 0
