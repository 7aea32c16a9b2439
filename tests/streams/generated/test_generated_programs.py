"""Random programs give DuckDB's results, whatever the partitions, commits, restarts, retention and edits.

If an edited program stops, its old version continues and must stay right. Few stops may be needless.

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
from tests.streams.generated.edits import Edit, Outcome
from tests.streams.generated.operators import OPERATORS
from tests.streams.generated.runners import BrokerRunner, DriverRunner
from tests.streams.generated.scenarios import Scenario, random_scenario
from tests.streams.generated.shrinking import shrink
from tests.support.column_paths import column_paths
from tests.support.simulation.seeds import Seeds

IN_DRIVER = Seeds("stream_program_seeds", test=1, prove=3000, piece=10)
ON_BROKER = Seeds("stream_program_broker_seeds", test=1, prove=100, piece=1)
MAX_NEEDLESS = 5  # seeds of a piece; known limits affect about one seed in twenty


def play_in_driver(scenario: Scenario, directory: Path) -> list[tuple[Edit, Outcome]]:
    try:
        with closing(DriverRunner(scenario, directory)) as runner:
            return Checker(scenario, runner).play()
    except BaseException as error:  # also a timeout
        error.add_note(str(scenario))
        raise


def failure_of(scenario: Scenario, directory: Path) -> type[Exception] | None:
    try:
        play_in_driver(scenario, directory)
    except Exception as error:
        return type(error)
    return None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "feature", "expected"),
    [
        (447, "DICE", ["name: started", "columns: rebuilt", "class: started"]),
        (868, "Expire", ["class: started", "read: stopped", "class, read: stopped"]),
    ],
)
def test_chosen_edits_equal_duckdb(seed: int, feature: str, expected: list[str], tmp_path: Path) -> None:
    """After a change of the generator, choose new seeds with impure functions, retention and these edits."""
    scenario = random_scenario(seed)
    assert feature in str(scenario)
    with column_paths(seed):
        edits = play_in_driver(scenario, tmp_path)
    assert [f"{', '.join(sorted(edit.changes))}: {outcome}" for edit, outcome in edits] == expected
    assert not any(edit.is_needless(outcome) for edit, outcome in edits)


@pytest.mark.prove
@pytest.mark.parametrize("first", IN_DRIVER.pieces())
def test_outputs_equal_duckdb(first: int, tmp_path: Path) -> None:
    edits: dict[int, list[tuple[Edit, Outcome]]] = {}

    def play(seed: int) -> None:
        scenario = random_scenario(seed)
        with column_paths(seed):
            if os.environ.get("SEED") and (kind := failure_of(scenario, tmp_path)):
                scenario = shrink(scenario, lambda smaller: failure_of(smaller, tmp_path) is kind)
            try:
                edits[seed] = play_in_driver(scenario, tmp_path)
            except Exception as error:
                raise AssertionError(repr(error)) from error

    IN_DRIVER.run(first, play)
    needless = [seed for seed in edits if any(edit.is_needless(outcome) for edit, outcome in edits[seed])]
    assert len(needless) <= MAX_NEEDLESS, f"too many seeds have needless stops: {needless}"


@pytest.mark.prove
@pytest.mark.parametrize("first", ON_BROKER.pieces())
def test_outputs_equal_duckdb_on_a_broker(first: int, tmp_path: Path) -> None:
    def play(seed: int) -> None:
        scenario = random_scenario(seed, on_broker=True)
        with column_paths(seed), small_broker(tmp_path / f"broker-{seed}") as broker:
            try:
                Checker(scenario, BrokerRunner(scenario, tmp_path, f"127.0.0.1:{broker.port}")).play()
            except Exception as error:
                raise AssertionError(f"{error}\n{scenario}") from error

    ON_BROKER.run(first, play)


@pytest.mark.prove
def test_every_operator_is_generated() -> None:
    used = Counter(step.operator for seed in range(100) for step in random_scenario(seed).program.used_steps)
    assert used.keys() == OPERATORS.keys()
