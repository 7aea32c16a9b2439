"""Who may have how many of the process's descriptors, so that no one takes the last one from the others.

Each use stops below a number of its own; the system gives the lowest free number, so the number of a descriptor says
how many there are. From the bottom up: everything; new connections are refused; new segments are refused, and a
reserve is open to connections only; what is left is for connections that were accepted and not refused yet, and for
work that must not fail, such as checkpoints.
"""

from __future__ import annotations

import resource
import sys

FILES_WANTED = 1 << 20
ACCEPTED_AT_ONCE_MAX = 512
FOR_SEGMENTS_MAX = 512  # connections leave so many to segments that roll
FOR_CONNECTIONS_MAX = 4096  # segments leave so many to connections
ALWAYS_FREE_MAX = 32
AUTOMATIC = -1  # as `reserve`: it follows from the limit


def allow_many_files() -> None:
    """Raise the soft limit of open files as far as the system lets us: connections, segments and log files hold one."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = FILES_WANTED if hard == resource.RLIM_INFINITY else min(hard, FILES_WANTED)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def soft_limit() -> int:
    """How many this process may have."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft


def accepted_at_once(limit: int) -> int:
    """How many connections may be accepted before the first of them is looked at."""
    return max(1, min(ACCEPTED_AT_ONCE_MAX, limit // 8))


def segments_below(limit: int, reserve: int = AUTOMATIC) -> int:
    """The first number that a segment may not have."""
    unreserved = limit - reserved_for_connections(limit, reserve)
    return unreserved - accepted_at_once(limit) - min(ALWAYS_FREE_MAX, limit // 8)


def connections_below(limit: int, reserve: int = AUTOMATIC) -> int:
    """The first number that a connection may not have, except from the reserve."""
    return segments_below(limit, reserve) - min(FOR_SEGMENTS_MAX, limit // 8)


def reserved_for_connections(limit: int, reserve: int = AUTOMATIC) -> int:
    """How many connections are possible however many segments are open. Never more than half of the limit."""
    return min(FOR_CONNECTIONS_MAX, limit // 16) if reserve == AUTOMATIC else min(reserve, limit // 2)


def admits_connection(limit: int, descriptor: int, connections: int, reserve: int = AUTOMATIC) -> bool:
    """Whether a new connection may keep its descriptor, while `connections` others are open."""
    if descriptor < connections_below(limit, reserve):
        return True
    reserved = reserved_for_connections(limit, reserve)
    if descriptor < segments_below(limit, reserve):
        # These are kept for segments that roll, but the system offers no higher number while one of them is free.
        return connections < reserved
    return descriptor < segments_below(limit, reserve) + reserved
