"""`python -m bench.planner`: the time and memory of planning 200,000 replicas on 100 brokers. There is no peer.

Each case runs in a process of its own. The targets are 10 s and 500 MB.
"""

from __future__ import annotations

import resource
import subprocess
import sys
import time
from random import Random
from typing import NamedTuple

from moldau.core.placement.model import Broker, BrokerState, Partition
from moldau.core.placement.planner import plan

BROKERS, FACTOR, REPLICAS = 100, 3, 200_000
SECONDS_MAX, MEGABYTES_MAX = 10, 500


class Case(NamedTuple):
    """The replicas are placed at random on the first `filled` brokers, in three racks."""

    topic_partitions: int
    filled: int
    gone: int = 0


CASES = {
    "one new broker": Case(50, 99),
    "twice the brokers": Case(50, 50),
    "twice the brokers, one topic": Case(REPLICAS, 50),
    "twice the brokers, topics of one partition": Case(1, 50),
    "five brokers gone": Case(200, 100, gone=5),
}


def cluster(case: Case) -> tuple[list[Broker], list[Partition]]:
    random = Random(1)
    racks = [list(range(rack, case.filled, FACTOR)) for rack in range(FACTOR)]
    used = dict.fromkeys(range(BROKERS), 0)
    partitions, scale = [], 0.0
    for number in range(REPLICAS // FACTOR + 1):
        topic, index = divmod(number, case.topic_partitions)
        scale = scale if index else random.lognormvariate(18, 1.5)
        size = int(scale * random.lognormvariate(0, 0.5))
        replicas = random.sample([random.choice(rack) for rack in racks], FACTOR)
        partitions.append(Partition(f"topic-{topic}", index, tuple(replicas), size, int(size * random.random() / 1e4)))
        for broker_id in replicas:
            used[broker_id] += size
    states = dict.fromkeys(range(case.gone), BrokerState.GONE)
    disk_bytes = int(1.2 * max(used.values()))
    brokers = [
        Broker(id, f"rack-{id % FACTOR}", states.get(id, BrokerState.ACTIVE), disk_bytes, used[id]) for id in used
    ]
    return brokers, partitions


def measure(name: str) -> bool:
    brokers, partitions = cluster(CASES[name])
    start = time.process_time()
    moves = plan(brokers, partitions).moves
    seconds = time.process_time() - start
    megabytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / (1e6 if sys.platform == "darwin" else 1e3)
    print(f"{name:<45}{len(moves):>7} moves {seconds:5.1f} s {megabytes:5.0f} MB")
    return seconds < SECONDS_MAX and megabytes < MEGABYTES_MAX


if __name__ == "__main__":
    if sys.argv[1:]:
        sys.exit(not measure(sys.argv[1]))
    codes = [subprocess.run([sys.executable, "-m", "bench.planner", name], check=False).returncode for name in CASES]
    sys.exit(any(codes))
