"""Describes the operators that can run once for the rows of several partitions.

Such an operator has no timers, keeps nothing in memory between commits, and stores each entry under a key from which
the input row's key can be read. The functions here follow the store formats in the operators' modules.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from moldau.streams.dsl.captured_tables import CapturedRowsNode
from moldau.streams.dsl.current_joins import CurrentJoinNode
from moldau.streams.dsl.keyed_rows import KeyedRowsNode
from moldau.streams.dsl.materialized import MaterializedNode
from moldau.streams.dsl.merging import MergeNode
from moldau.streams.dsl.over.step import OverNode
from moldau.streams.dsl.regrouping import StoredAggregationNode
from moldau.streams.dsl.sinks import OutputKeysNode
from moldau.streams.dsl.tables import LatestRowsNode, MatchNode, TableJoinNode
from moldau.streams.dsl.topology import AggregationNode, Grouping, TopologyNode
from moldau.streams.operators.materialized import content_digest
from moldau.streams.state.formats.captured_format import REMOVALS_KEY, ROW_PREFIX

_WINDOW_END = 9  # the size of a key's kind and window
_HASH_BYTES = 4


class Combination(NamedTuple):
    """Says how an operator's store entries and results are traced to the keys of its input rows."""

    stored_key: Callable[[bytes], bytes | None]  # returns None for an entry that describes the whole partition
    result_key: Callable[[bytes], bytes] | None = None  # None leaves the keys unchanged
    input_key: Callable[[bytes], bytes] | None = None  # converts an input key to the form that the others return
    has_event_time: bool = False  # whether the operator passes on its input's progress, instead of being idle
    works_in_pieces: bool = False  # whether it may leave a part of its input for the next commit
    shared_keys: tuple[bytes, ...] = ()  # the entries that must be equal in all partitions


def combination_of(node: TopologyNode) -> Combination | None:
    """Return how an operator runs for several partitions at once, or None if each partition must run by itself."""
    match node:
        case LatestRowsNode() | TableJoinNode():
            return Combination(bytes)
        case CapturedRowsNode():
            return Combination(_captured_key, shared_keys=(REMOVALS_KEY,))
        case CurrentJoinNode() | MatchNode():
            return Combination(_join_key, works_in_pieces=True)
        case MaterializedNode(is_keyed=True) | KeyedRowsNode(is_windowed=False) | OutputKeysNode(is_routed=False):
            return Combination(_row_key, has_event_time=True)
        case MaterializedNode():
            return Combination(lambda key: _digest(key[1:]), _digest, content_digest, has_event_time=True)
        case StoredAggregationNode(
            becomes_final=False, aggregation=AggregationNode(group=Grouping(window=None, ttl_ms=None))
        ):
            return Combination(_group_key, has_event_time=True)
        case MergeNode(is_ordered=False):
            return Combination(lambda _: None, has_event_time=True, works_in_pieces=True)
        case OverNode(is_timed=False):
            result_key = None if node.limit == ("row_number", 1) else _without_rank
            return Combination(_sorted_row_key, result_key, has_event_time=True, works_in_pieces=True)
    return None


def _unescaped(data: bytes) -> bytes:
    """Return the key that `key_prefix` has written at the start of `data`."""
    return data.partition(b"\0\0")[0].replace(b"\0\xff", b"\0")


def _captured_key(key: bytes) -> bytes | None:
    return key[1:] if key.startswith(ROW_PREFIX) else None


def _join_key(key: bytes) -> bytes | None:
    """Return the join key of a page of a `RowIndex`."""
    if key[0] not in b"ABCD":
        return None
    return key[2:-_HASH_BYTES] if key[1] else key[2:]


def _row_key(key: bytes) -> bytes:
    return key[1:] if key.startswith(b"r") else _unescaped(key[1:])


def _digest(key: bytes) -> bytes:
    return key.partition(b"-")[0]


def _group_key(key: bytes) -> bytes:
    return _unescaped(key[_WINDOW_END:])


def _sorted_row_key(key: bytes) -> bytes | None:
    return _group_key(key) if key.startswith(b"r") else None


def _without_rank(key: bytes) -> bytes:
    return key.rpartition(b"#")[0]
