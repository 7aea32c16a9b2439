"""`python -m bench.planner`: the time and memory of planning 200,000 replicas on 100 brokers. There is no peer.

Each case runs in a process of its own. The targets are 10 s and 500 MB.
"""

from __future__ import annotations

import json
import resource
import subprocess
import sys
import time
from pathlib import Path
from random import Random
from typing import NamedTuple

from moldau.core.placement.model import Broker, BrokerState, Partition
from moldau.core.placement.planner import plan

BROKERS = 100
FACTOR = 3
REPLICAS = 200_000
SECONDS_MAX = 10
MEGABYTES_MAX = 500


class Case(NamedTuple):
    """The replicas are placed at random on the first `filled` brokers, in three racks."""

    topic_partitions: int
    filled: int
    gone: int = 0


class Cost(NamedTuple):
    moves: int
    seconds: float
    megabytes: float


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
    partitions = []
    scale = 0.0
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


def measure(name: str) -> Cost:
    """In a new process, so that the peak memory is that of this case."""
    command = [sys.executable, "-m", "bench.planner", name]
    return Cost(*json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout))


def _plan_here(name: str) -> Cost:
    brokers, partitions = cluster(CASES[name])
    start = time.process_time()
    moves = plan(brokers, partitions).moves
    seconds = time.process_time() - start
    return Cost(len(moves), seconds, _peak_megabytes())


def _peak_megabytes() -> float:
    """On Linux, `ru_maxrss` starts at the peak of the parent process."""
    if sys.platform == "darwin":
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1e6
    return int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024 / 1e6


def main() -> int:
    is_met = True
    for name in CASES:
        cost = measure(name)
        print(f"{name:<45}{cost.moves:>7} moves {cost.seconds:5.1f} s {cost.megabytes:5.0f} MB")
        is_met &= cost.seconds < SECONDS_MAX and cost.megabytes < MEGABYTES_MAX
    return 0 if is_met else 1


if __name__ == "__main__":
    if sys.argv[1:]:
        print(json.dumps(_plan_here(sys.argv[1])))
    else:
        sys.exit(main())
