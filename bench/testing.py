"""`python -m bench.testing [rounds]`: how soon the fixtures of `moldau.testing` serve a test.

Each round is a fresh pytest process whose one test asks for the fixtures itself and takes the time: from asking for
`moldau_broker` (imports and all) to the first acknowledged record, and from there to a member that holds its partitions
and to the record it reads: librdkafka waits 100 ms before it looks for the beginning of a partition without a committed
offset. Exits with 1 if the median misses its target.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from statistics import median

TARGETS_MS = {"first record": 300.0, "joined group": 100.0}
ROUNDS = 7

TEST = """
import json, time

def test_it(request):
    fixture = request.getfixturevalue
    begun, cpu = time.perf_counter(), time.process_time()
    broker = fixture("moldau_broker")
    served = time.perf_counter()
    topic = fixture("moldau_topic")
    producer = fixture("moldau_producer")()
    producer.produce(topic, b"one")
    assert producer.flush(30.0) == 0
    acknowledged, cpu = time.perf_counter(), time.process_time() - cpu
    joined = []
    consumer = fixture("moldau_consumer")()
    consumer.subscribe([topic], on_assign=lambda *_: joined.append(time.perf_counter()))
    message = consumer.poll(30.0)
    assert message is not None and message.value() == b"one"
    read = time.perf_counter()
    spent = {
        "broker": served - begun,
        "first record": acknowledged - begun,
        "its CPU": cpu,
        "joined group": joined[0] - acknowledged,
        "record read": read - acknowledged,
    }
    with open("spent.json", "w") as file:
        json.dump(spent, file)
"""


def main(arguments: Sequence[str] | None = None) -> int:
    given = sys.argv[1:] if arguments is None else arguments
    rounds = int(given[0]) if given else ROUNDS
    with tempfile.TemporaryDirectory(prefix="moldau-bench-") as folder:
        directory = Path(folder)
        one_round(directory)  # byte code and the page cache are warm from here on
        spent = [one_round(directory) for _ in range(rounds)]
    missed = False
    for name in spent[0]:
        target = TARGETS_MS.get(name)
        figures = sorted(each[name] * 1000 for each in spent)
        middle = median(figures)
        wanted = "" if target is None else f"   target < {target:.0f} ms"
        print(f"{name:13} median {middle:6.0f} ms, {figures[0]:.0f} to {figures[-1]:.0f}{wanted}")
        missed = missed or (target is not None and middle >= target)
    return 1 if missed else 0


def one_round(directory: Path) -> dict[str, float]:
    """Seconds spent, by phase."""
    (directory / "test_it.py").write_text(TEST)
    (directory / "pytest.ini").write_text("[pytest]\n")
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:asyncio", "-p", "no:cacheprovider", "test_it.py"]
    # Cache byte code, as on a developer's machine, but next to the test, so that the checkout is unchanged.
    environment = {**os.environ, "PYTHONPYCACHEPREFIX": str(directory / "bytecode")}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=120)
    if done.returncode != 0:
        raise RuntimeError(f"the round failed:\n{done.stdout}{done.stderr}")
    spent: dict[str, float] = json.loads((directory / "spent.json").read_text())
    return spent


if __name__ == "__main__":
    sys.exit(main())
