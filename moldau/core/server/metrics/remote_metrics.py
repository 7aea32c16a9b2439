"""Exports the metrics of tiered storage. They have no values while tiered storage is disabled."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator

from moldau.core.base.batching import batched
from moldau.core.base.prometheus import Metric
from moldau.core.replication.partition import Partition
from moldau.core.server.metrics import definitions as names
from moldau.core.services.tiering.status import RemoteStatus, read_problem, waiting_for_upload

PER_PIECE = 100  # replicas to examine, or lines to format, before the event loop gets to run
BY_TOPIC = (names.REMOTE_BYTES, names.REMOTE_LAG_BYTES, names.REMOTE_LAG_SEGMENTS)
BY_BROKER = (
    names.REMOTE_UPLOADED,
    names.REMOTE_DOWNLOADED,
    names.REMOTE_FAILURES,
    names.REMOTE_CACHE_BYTES,
    names.REMOTE_CACHE_LIMIT,
    names.REMOTE_BLOCKED,
    names.REMOTE_UNREADABLE,
    names.REMOTE_PURGE_BLOCKED,
)


def pieces(manager: RemoteStatus | None, hidden: Collection[str]) -> Iterator[str]:
    """Yield the tiered storage metrics as Prometheus text.

    The topics in `hidden` get no metrics of their own, but count in the totals. If a topic's size is unknown, both its
    size and the total size are omitted.
    """
    if manager is None:
        yield "".join(metric.head() for metric in BY_TOPIC + BY_BROKER)
        return
    by_topic: dict[Metric, Counter[str]] = {metric: Counter() for metric in BY_TOPIC}
    blocked = unreadable = 0
    unsized: set[str] = set()  # topics with a manifest that is not loaded
    for tasks in batched(list(manager.tasks.values()), PER_PIECE):
        for task in (task for task in tasks if task.is_current):
            log = task.replica.log
            blocked += bool(task.remote.problem)
            unreadable += bool(read_problem(log))
            # Only leaders count, so that a sum over all brokers includes each remote object once.
            if isinstance(task.replica, Partition):
                waiting = waiting_for_upload(log)
                if task.remote.manifest is None:
                    unsized.add(log.topic)
                by_topic[names.REMOTE_BYTES][log.topic] += task.remote.size
                by_topic[names.REMOTE_LAG_BYTES][log.topic] += sum(waiting)
                by_topic[names.REMOTE_LAG_SEGMENTS][log.topic] += len(waiting)
        yield ""
    for metric, values in by_topic.items():
        unknown = unsized if metric is names.REMOTE_BYTES else ()
        yield metric.head()
        for batch in batched((entry for entry in values.items() if entry[0] not in unknown), PER_PIECE):
            yield "".join(metric.line(value, topic) for topic, value in batch if topic not in hidden)
        if not unknown:
            yield f"{metric.name} {values.total()}\n"
    yield names.REMOTE_UPLOADED.alone(manager.context.uploaded_bytes)
    yield names.REMOTE_DOWNLOADED.alone(manager.cache.downloaded_bytes)
    yield names.REMOTE_FAILURES.alone(manager.context.failures)
    yield names.REMOTE_CACHE_BYTES.alone(manager.cache.chunks.bytes_used)
    yield names.REMOTE_CACHE_LIMIT.alone(manager.context.config.cache_bytes)
    yield names.REMOTE_BLOCKED.alone(blocked)
    yield names.REMOTE_UNREADABLE.alone(unreadable)
    yield names.REMOTE_PURGE_BLOCKED.alone(int(bool(manager.purge.problem)))
