"""Computes a balancing plan from the metadata and the load reports. It runs in the planner process, without I/O.

Reports are a few seconds old, so disk usage is corrected for replicas that are still to be copied or deleted.
"""

from __future__ import annotations

from collections import Counter

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from moldau.core.placement.model import Broker, Partition, Plan, Tolerances
from moldau.core.placement.planner import plan
from moldau.core.protocol.messages.broker_heartbeat import REPLICA_LOAD

MOVES_MAX = 5000  # limits the controller's decoding work; the next plan has the remaining moves
PROBLEMS_MAX = 20


class PlanJob(Struct):
    """The input of the planner process.

    `partitions` holds encoded lists of `Partition` with their target replicas. `reports` is keyed by broker id.
    """

    tolerances: Tolerances
    brokers: list[Broker]
    reports: dict[int, bytes]
    topic_ids: dict[str, bytes]
    partitions: list[bytes]


class PlanResult(Struct, frozen=True):
    """The output of the planner process: a plan with at most `MOVES_MAX` moves.

    `omitted` counts the remaining moves, and `omitted_bytes` holds their sizes by target broker.
    """

    plan: Plan = Plan()
    omitted: int = 0
    omitted_bytes: dict[int, int] = {}


def run_job(encoded: bytes) -> bytes:
    """Compute the plan for an encoded `PlanJob`, and return an encoded `PlanResult`."""
    job = msgspec.msgpack.decode(encoded, type=PlanJob)
    whole = plan(*_with_loads(job), job.tolerances)
    omitted: Counter[int] = Counter()
    for move in whole.moves[MOVES_MAX:]:
        omitted.update(dict.fromkeys(move.adding, move.size))
    impossible = whole.impossible[:PROBLEMS_MAX]
    if more := len(whole.impossible) - len(impossible):
        impossible.append(f"{more} more problems with placing replicas are not listed")
    shortened = Plan(whole.moves[:MOVES_MAX], impossible, whole.warnings)
    return msgspec.msgpack.encode(PlanResult(shortened, len(whole.moves) - len(shortened.moves), dict(omitted)))


def _with_loads(job: PlanJob) -> tuple[list[Broker], list[Partition]]:
    """Return the brokers and partitions of a job, with sizes and traffic from the load reports."""
    loads: dict[tuple[bytes, int], dict[int, tuple[int, int]]] = {}
    for broker_id, rows in job.reports.items():
        for topic_id, index, size, traffic in REPLICA_LOAD.iter_unpack(rows):
            loads.setdefault((topic_id, index), {})[broker_id] = (size, traffic)
    arriving: Counter[int] = Counter()
    leaving: Counter[int] = Counter()
    partitions = []
    for chunk in job.partitions:
        for partition in msgspec.msgpack.decode(chunk, type=list[Partition]):
            copies = loads.pop((job.topic_ids[partition.topic], partition.index), {})
            size = max((size for size, _ in copies.values()), default=0)
            measured = [traffic for _, traffic in copies.values() if traffic >= 0]
            partitions.append(replace(partition, size=size, traffic=max(measured, default=partition.traffic)))
            for broker_id in partition.replicas:
                arriving[broker_id] += size - copies.pop(broker_id, (0, 0))[0]
            for broker_id, (size, _) in copies.items():
                leaving[broker_id] += size
    for copies in loads.values():  # the remaining loads belong to topics that have since been deleted
        leaving.update({broker_id: size for broker_id, (size, _) in copies.items()})
    brokers = []
    for broker in job.brokers:
        used = broker.used_bytes + arriving[broker.id]
        releasing = broker.releasing_bytes + leaving[broker.id]
        brokers.append(replace(broker, used_bytes=used, releasing_bytes=releasing))
    return brokers, partitions
