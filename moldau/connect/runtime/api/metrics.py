"""The Prometheus metrics of a worker. In a cluster, each worker reports the tasks that it runs."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial

from moldau.connect.runtime.tasks import TaskState, WorkerTask
from moldau.connect.runtime.views import ClusterHerderApi, Herder
from moldau.core.base.prometheus import Gauges, Sample


def worker_metrics(worker: Herder, cluster: Callable[[], ClusterHerderApi | None]) -> Gauges:
    def tasks() -> Iterator[tuple[dict[str, str], WorkerTask]]:
        for herder in filter(None, [worker, cluster()]):
            for name, task in herder.local_tasks():
                yield {"connector": name, "task": str(task.index)}, task

    def each(read: Callable[[WorkerTask], int]) -> Callable[[], Iterator[Sample]]:
        return lambda: (Sample(labels, read(task)) for labels, task in tasks())

    def named(label: str, read: Callable[[WorkerTask], Mapping[str, float]]) -> Iterator[Sample]:
        for labels, task in tasks():
            yield from (Sample({**labels, label: name}, value) for name, value in dict(read(task)).items())

    metrics = Gauges()
    for name, text, read in (
        ("records", "Records stored in topics, or in the target.", lambda task: task.records),
        ("skipped_records", "Records skipped because of errors.tolerance.", lambda task: task.skipped),
        ("restarts", "Starts after a failure.", lambda task: task.restarts),
        ("running", "1 while the task runs.", lambda task: int(task.state is TaskState.RUNNING)),
    ):
        metrics.add(f"moldau_connect_{name}", text, each(read))
    events = partial(named, "event", lambda task: task.counts)
    gauges = partial(named, "gauge", lambda task: task.gauges)
    metrics.add("moldau_connect_events", "Counters that the connectors report.", events)
    metrics.add("moldau_connect_task_gauge", "Gauges that the connectors report.", gauges)
    metrics.add(
        "moldau_connect_cluster_workers",
        "Workers in this worker's cluster; 0 while it is cut off.",
        lambda: (Sample({}, each.workers) for each in filter(None, [cluster()])),
    )
    return metrics
