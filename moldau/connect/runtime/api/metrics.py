"""The Prometheus metrics of a worker. In a cluster, each worker reports the tasks that it runs."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial

from moldau.connect.runtime.tasks import TaskState, WorkerTask
from moldau.connect.runtime.views import ClusterHerderApi, Herder
from moldau.core.base.prometheus import Gauges, Sample, gauge

_TASK = ("connector", "task")

RECORDS = gauge("moldau_connect_records", "Records stored in topics, or in the target.", _TASK)
SKIPPED_RECORDS = gauge("moldau_connect_skipped_records", "Records skipped because of errors.tolerance.", _TASK)
RESTARTS = gauge("moldau_connect_restarts", "Starts after a failure.", _TASK)
RUNNING = gauge("moldau_connect_running", "1 while the task runs.", _TASK)
EVENTS = gauge(
    "moldau_connect_events", "Counters of the connector and its transforms, such as unparsed_lines.", (*_TASK, "event")
)
TASK_GAUGE = gauge(
    "moldau_connect_task_gauge",
    "Gauges of the connector, such as slot_lag_bytes, binlog_lag_seconds and queue_bytes.",
    (*_TASK, "gauge"),
)
CLUSTER_WORKERS = gauge("moldau_connect_cluster_workers", "Workers in this worker's cluster; 0 while it is cut off.")


def worker_metrics(worker: Herder, cluster: Callable[[], ClusterHerderApi | None]) -> Gauges:
    """Return the Prometheus gauges for the tasks that this worker runs, and for the size of its cluster."""

    def tasks() -> Iterator[tuple[dict[str, str], WorkerTask]]:
        for herder in filter(None, [worker, cluster()]):
            for name, task in herder.local_tasks():
                yield {"connector": name, "task": str(task.index)}, task

    def per_task(read: Callable[[WorkerTask], int]) -> Callable[[], Iterator[Sample]]:
        return lambda: (Sample(labels, read(task)) for labels, task in tasks())

    def named(label: str, read: Callable[[WorkerTask], Mapping[str, float]]) -> Iterator[Sample]:
        for labels, task in tasks():
            yield from (Sample({**labels, label: name}, value) for name, value in dict(read(task)).items())

    metrics = Gauges()
    metrics.add(RECORDS, per_task(lambda task: task.records))
    metrics.add(SKIPPED_RECORDS, per_task(lambda task: task.skipped))
    metrics.add(RESTARTS, per_task(lambda task: task.restarts))
    metrics.add(RUNNING, per_task(lambda task: int(task.state is TaskState.RUNNING)))
    metrics.add(EVENTS, partial(named, "event", lambda task: task.counts))
    metrics.add(TASK_GAUGE, partial(named, "gauge", lambda task: task.gauges))
    metrics.add(CLUSTER_WORKERS, lambda: (Sample({}, herder.workers) for herder in filter(None, [cluster()])))
    return metrics
