"""Identifies a PostgreSQL server's log by its system identifier and its timeline history."""

from __future__ import annotations

from typing import NamedTuple

from psycopg import pq

from moldau.connect.cdc.postgresql.connections import Connection
from moldau.connect.cdc.postgresql.pgoutput import parse_lsn


class Timeline(NamedTuple):
    """A timeline's number and start LSN. Both are needed, because two recoveries of a backup get the same number."""

    number: int
    start: int


class ServerLog(NamedTuple):
    system: str
    end: int
    is_standby: bool
    timelines: list[Timeline]  # oldest first; empty if the history is not available

    def left_at(self, timeline: Timeline) -> int | None:
        """Return the LSN at which the server switched away from `timeline`.

        Return None if the server is still on that timeline, or if its history is not available. Return 0 if the history
        does not include the timeline.
        """
        if not self.timelines or timeline == self.timelines[-1]:
            return None
        return self.timelines[self.timelines.index(timeline) + 1].start if timeline in self.timelines else 0


def identify(replication: Connection) -> ServerLog:
    """Read the server's identifier, log end and timelines through a replication connection that is not streaming."""
    [(is_standby,)] = replication.execute("SELECT pg_is_in_recovery()").fetchall()
    [(system, current, end, _)] = replication.execute("IDENTIFY_SYSTEM").fetchall()
    return ServerLog(system, parse_lsn(end), is_standby, _timelines(replication, int(current)))


def _timelines(replication: Connection, current: int) -> list[Timeline]:
    """Return the timelines that led to the current timeline, oldest first.

    The list is empty if they are unavailable.
    """
    timelines = []
    start = 0
    if current > 1:
        result = replication.pgconn.exec_(b"TIMELINE_HISTORY %d" % current)
        if result.status != pq.ExecStatus.TUPLES_OK:  # the history file was removed, or a managed service hides it
            return []
        for fields in map(bytes.split, (result.get_value(0, 1) or b"").splitlines()):
            if fields and fields[0].isdigit():
                timelines.append(Timeline(int(fields[0]), start))
                start = parse_lsn(fields[1].decode())
    return [*timelines, Timeline(current, start)]
