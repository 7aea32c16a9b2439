"""Counts the records in topics for the console's pages, as a `read_committed` consumer would get them.

Counting has to fetch record batches (see `moldau.client.consumer.record_counts`). The counts are therefore cached for
each login and page, and a refresh fetches only new records.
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
_VIEWS_MAX = 16  # Each login caches the record counts of at most this many pages.


class _Counters:
    """Keeps a record counter for each recently used page, so that a refresh fetches only new records."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self._by_view: dict[str, RecordCounter] = {}  # the most recently used last

    def of(self, view: str) -> RecordCounter:
        """Return the record counter of a console page. Only the most recently used counters are kept."""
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
    """Count the records of `topics` between the offsets in `starts` and `ends`.

    Skip a partition that is missing from `starts` or from `ends`.

    Each console page has its own cache of counts, and `view` names the page. If `fetch` is False or fetching fails,
    each count is the end offset minus the start offset, which is an upper bound.
    """
    offsets = [(key, starts[key]) for topic in topics for key in topic.keys if key in starts and key in ends]
    scans = {(key, start): RangeScan(key, start, start) for key, start in offsets}
    if fetch and any(start < ends[key] for key, start in offsets):
        counters: _Counters = login.store.setdefault(KEY, _Counters())
        with counters.lock, suppress(MoldauError), login.brokers() as brokers:
            scans = counters.of(view).scan(brokers, topics, offsets, ends)
    return {key: scan.count(ends[key]) for (key, _), scan in scans.items()}
