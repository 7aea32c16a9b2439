"""Random programs give DuckDB's results, whatever the partitions, commits, restarts and edits.

A failure prints the program and what happened to it. When it is run again with SEED=..., it is also reduced.
"""

from __future__ import annotations

import os
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest

from tests.streams.brokers import small_broker
from tests.streams.generated.checking import Checker
from tests.streams.generated.operators import OPERATORS
from tests.streams.generated.runners import BrokerRunner, DriverRunner, Stopped
from tests.streams.generated.scenarios import Scenario, random_scenario
from tests.streams.generated.shrinking import shrink
from tests.support.simulation.seeds import Seeds

IN_DRIVER = Seeds("stream_program_seeds", test=1, prove=3000, piece=10)
ON_BROKER = Seeds("stream_program_broker_seeds", test=1, prove=100, piece=1)


def failure_of(scenario: Scenario, directory: Path) -> Exception | None:
    try:
        with closing(DriverRunner(scenario, directory)) as runner:
            Checker(scenario, runner).play()
    except Exception as error:
        return error
    except BaseException as timeout:
        timeout.add_note(str(scenario))
        raise
    return None


@pytest.mark.slow
@pytest.mark.parametrize("first", IN_DRIVER.pieces())
def test_outputs_equal_duckdb(first: int, tmp_path: Path) -> None:
    stopped: dict[int, bool] = {}

    def play(seed: int) -> None:
        scenario = random_scenario(seed)
        failure = failure_of(scenario, tmp_path)
        stopped[seed] = isinstance(failure, Stopped) and failure.is_justified
        if failure is not None and not stopped[seed]:
            if os.environ.get("SEED"):
                kind = type(failure)
                scenario = shrink(scenario, lambda smaller: type(failure_of(smaller, tmp_path)) is kind)
                failure = failure_of(scenario, tmp_path)
            raise AssertionError(f"{failure!r}\n{scenario}") from failure

    IN_DRIVER.run(first, play)
    assert sum(stopped.values()) <= 2 + len(stopped) // 4, f"too many programs stopped: {stopped}"


@pytest.mark.prove
@pytest.mark.parametrize("first", ON_BROKER.pieces())
def test_outputs_equal_duckdb_on_a_broker(first: int, tmp_path: Path) -> None:
    def play(seed: int) -> None:
        scenario = random_scenario(seed, on_broker=True)
        with small_broker(tmp_path / f"broker-{seed}") as broker:
            try:
                Checker(scenario, BrokerRunner(scenario, tmp_path, f"127.0.0.1:{broker.port}")).play()
            except Exception as error:
                if not (isinstance(error, Stopped) and error.is_justified):
                    raise AssertionError(f"{error}\n{scenario}") from error

    ON_BROKER.run(first, play)


@pytest.mark.prove
def test_every_operator_is_generated() -> None:
    used = Counter(step.operator for seed in range(100) for step in random_scenario(seed).program.used_steps)
    assert used.keys() == OPERATORS.keys()
