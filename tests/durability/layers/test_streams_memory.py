"""State of ten times the memory budget: the process stays near the budget, and lookups stay fast.

PROVE_STATE_KEYS sets the number of keys. Memory is the peak resident size, which includes mapped pages.
"""

from __future__ import annotations

import json
import random
import re
import shutil
import statistics
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.client.consumer.bulk_reader import FetchedPartition
from moldau.core.protocol.batch import Record, RecordBatch, build_batch
from moldau.streams.columnar.records import columns
from tests.conftest import Result
from tests.support.brokers.broker_under_test import chosen
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.scale import amount
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = [pytest.mark.prove, pytest.mark.alone, pytest.mark.timeout(3600)]

PARTITIONS = 2
OVERHEAD_MB = 300
SMALLEST_BUDGET_MB = 128  # for which the overhead is promised
KEY_BYTES = 128  # less than either store needs for a key in memory

# For each number on its input, it prints that key's total, or null, and the lookup's duration and CPU time.
PROGRAM = """
import json, logging, sys, threading, time
import msgspec
from moldau.streams import App, count, sum

logging.basicConfig(level=logging.INFO)
bootstrap, directory, budget, kind = sys.argv[1:]
app = App("large", bootstrap_servers=bootstrap, settings={"state.dir": directory, "moldau.state.memory.bytes": budget})
amounts = app.stream("amounts", value=int).group_by_key()

def add(amount, ctx):
    ctx.state = (ctx.state or 0) + amount

if kind == "aggregate":
    amounts.aggregate("sums", n=count(), total=sum("value"))
    lookup = lambda key: (app.view("sums").get(key) or {}).get("total")
else:
    amounts.process("sums", add, state=int, value=int)

    def lookup(key):
        for task in app._engine().operators.values():
            if found := task.store.view.get(b"s" + key.encode()):
                return msgspec.msgpack.decode(found)[0]

def respond():
    for line in sys.stdin:
        began, began_cpu = time.perf_counter(), time.thread_time()
        total = lookup(f"user-{int(line):010}")
        print(json.dumps([total, time.perf_counter() - began, time.thread_time() - began_cpu]), flush=True)

threading.Thread(target=respond, daemon=True).start()
app.run(http="")
"""


def write_amounts(bootstrap: str, keys: int) -> list[int]:
    """Write one amount for each key. Return the last number in each partition."""
    last_numbers = [0] * PARTITIONS

    def amounts() -> Iterator[ProducerRecord]:
        for at in range(keys):
            number = at * 7919 % keys  # not in the order of the keys
            partition = at % PARTITIONS
            last_numbers[partition] = number
            yield ProducerRecord(b"%d" % number, key=b"user-%010d" % number, partition=partition)

    produce(bootstrap, "amounts", amounts(), settings={"linger.ms": 100, "compression.type": "lz4"})
    return last_numbers


def run(arguments: list[str], log: Path, keys: int, last: list[int]) -> dict[str, float]:
    """Run the program until it has all keys, look some up, and stop it."""
    with (
        log.open("w") as errors,
        subprocess.Popen(
            [sys.executable, "-c", PROGRAM, *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
            text=True,
        ) as process,
    ):

        def lookup(number: int) -> list[float]:
            assert process.stdin is not None
            assert process.stdout is not None
            print(number, file=process.stdin, flush=True)
            line = process.stdout.readline()
            assert line, log.read_text()
            return json.loads(line)

        try:

            def has_all_rows() -> bool:
                assert process.poll() is None, log.read_text()
                return "assigned" in log.read_text() and all(lookup(number)[0] is not None for number in last)

            wait_until(has_all_rows, timeout_s=3600)
            ticks = Path(f"/proc/{process.pid}/stat").read_text().split()[13:15]
            wanted = random.Random(0).sample(range(keys), 500)
            totals, seconds, cpu_seconds = zip(*map(lookup, wanted), strict=True)
            assert list(totals) == wanted
            peak = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())
            assert peak is not None
        finally:
            process.terminate()
    assert process.returncode == 0, log.read_text()
    return {
        "peak_mb": round(int(peak[1]) * 1024 / 1e6),
        "cpu_s": sum(map(int, ticks)) / 100,
        "lookup_median_ms": round(1000 * statistics.median(seconds), 2),
        "lookup_p99_cpu_ms": round(1000 * sorted(cpu_seconds)[-5], 2),
    }


@pytest.mark.parametrize(
    ("kind", "share"),
    [("aggregate", 0.1), ("aggregate", 0.8), ("processor", 0.1)],
    ids=["spilled", "large", "processor"],
)
def test_memory_stays_within_the_budget(kind: str, share: float, tmp_path: Path, result: Result) -> None:
    keys = amount("state_keys", test=1_000_000, prove=10_000_000)
    budget = int(keys * KEY_BYTES * share)
    state = tmp_path / "state"
    log = tmp_path / "program.log"
    figures = {}
    # Compile the kernels into their cache: the first run after an installation needs more memory.
    columns(
        FetchedPartition(
            topic="amounts",
            partition=0,
            position=0,
            next_position=1,
            batches=[RecordBatch(build_batch([Record(offset=0, timestamp=0, key=b"", value=b"")]))],
            end=1,
        )
    )
    with chosen(tmp_path / "broker", {}) as broker:
        make_topic(broker.bootstrap, "amounts", PARTITIONS)
        last = write_amounts(broker.bootstrap, keys)
        for phase in ("load", "snapshot", "changelog"):
            if phase == "changelog":
                shutil.rmtree(state)
            figures[phase] = run([broker.bootstrap, str(state), str(budget), kind], log, keys, last)
            print(kind, keys, "keys, budget", budget, phase, figures[phase], flush=True)
            if phase == "snapshot":
                assert f"from {PARTITIONS} snapshots" in log.read_text()
    result(keys=keys, budget=budget, **figures)
    for each in figures.values():
        assert each["peak_mb"] <= max(budget / 1e6, SMALLEST_BUDGET_MB) + OVERHEAD_MB
        assert each["lookup_p99_cpu_ms"] < 5
