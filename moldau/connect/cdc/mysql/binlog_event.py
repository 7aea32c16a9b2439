"""Defines a binlog event with a decoded header, and the event types. The types of row events are in `row_events`."""

from __future__ import annotations

from typing import NamedTuple

QUERY = 2
ROTATE = 4
FORMAT = 15
XID = 16
LOAD = 18
TABLE_MAP = 19
INCIDENT = 26
HEARTBEAT = 27
ROWS_QUERY = 29
GTID = 33
ANONYMOUS_GTID = 34
XA_PREPARE = 38
PAYLOAD = 40
TAGGED_GTID = 42
ANNOTATION = 160
MARIADB_GTID = 162
COMPRESSED_QUERY = 165
TRANSACTION_STARTS = frozenset({GTID, ANONYMOUS_GTID, TAGGED_GTID, MARIADB_GTID})


class Event(NamedTuple):
    kind: int
    time_s: int
    server_id: int
    start: int
    end: int  # 0 if the event is not in the file
    body: bytes
    flags: int = 0
