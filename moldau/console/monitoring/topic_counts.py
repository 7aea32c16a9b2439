"""The console counts records as a `read_committed` consumer gets them. So do `moldau up` and `moldau group`.

Transaction markers, aborted records and records that compaction has removed do not count. Brokers know only offsets, so
the console fetches record batches to count them. Offsets that were not fetched count as records, and the number then
reads `≤ 1 200` or "at most". A rate is extrapolated from the fetched batches.

Batches are not fetched without READ on the topic, or after the start of an open transaction. The environment variable
`MOLDAU_COUNT_BYTES_MAX` limits the bytes from one broker for one set of counts. The default is 2 MiB, of which one
partition gets an eighth. With 0, nothing is fetched.

A count reflects compaction within a minute. Topics are sorted by their offsets, and not by these counts.
"""

from __future__ import annotations

import threading
from collections.abc import Collection, Mapping
from contextlib import suppress

from moldau.client.consumer.record_counts import RangeScan, RecordCount, RecordCounter
from moldau.client.model import PartitionKey, TopicDescription
from moldau.console.auth.sessions import ClusterLogin
from moldau.core.base.errors import MoldauError

KEY = "counts"
_VIEWS_MAX = 16  # of one login, whose counts are remembered


class _Counters:
    """A counter for each view, so that a page that refreshes itself fetches only what is new."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self._by_view: dict[str, RecordCounter] = {}  # the most recently used last

    def of(self, view: str) -> RecordCounter:
        counter = self._by_view.pop(view) if view in self._by_view else RecordCounter(waits=False)
        self._by_view[view] = counter
        if len(self._by_view) > _VIEWS_MAX:
            del self._by_view[next(iter(self._by_view))]
        return counter


def count_records(
    login: ClusterLogin,
    view: str,
    topics: Collection[TopicDescription],
    starts: Mapping[PartitionKey, int],
    ends: Mapping[PartitionKey, int],
    *,
    fetch: bool = True,
) -> dict[PartitionKey, RecordCount]:
    """The records between these offsets, in each partition of `topics` that has both.

    `view` names the page. Without `fetch`, or if the cluster fails, the counts are the upper bounds that offsets give.
    """
    offsets = [(key, starts[key]) for topic in topics for key in topic.keys if key in starts and key in ends]
    scans = {(key, start): RangeScan(key, start, start) for key, start in offsets}
    if fetch and any(start < ends[key] for key, start in offsets):
        counters: _Counters = login.store.setdefault(KEY, _Counters())
        with counters.lock, suppress(MoldauError), login.brokers() as brokers:
            scans = counters.of(view).scan(brokers, topics, offsets, ends)
    return {key: scan.count(ends[key]) for (key, _), scan in scans.items()}
