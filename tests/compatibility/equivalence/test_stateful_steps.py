"""Generated stream programs give the same results and store the same state as on a reference commit.

Each case has two parts, with a kill between them. The reference runs both, which gives the expected outcome. Today's
package runs both too, and each version continues from the other's first part. All runs have the same kills and commits.

These variables change a run:

    EQUIVALENCE_REFERENCE=COMMIT   compares with another commit than release 0.6
    EQUIVALENCE_KERNELS=1          uses Numba, which first compiles the kernels of both versions
    PROVE_SEED=7                   the first seed
    PROVE_EQUIVALENCE=20           the number of seeds in `test_many_programs`, for each step and partition count
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import closing
from typing import NamedTuple

import pytest

from tests.compatibility.equivalence.cases import STEPS, Case, generate
from tests.compatibility.equivalence.outcomes import differences
from tests.compatibility.equivalence.versions import RunFailed, Version
from tests.support.brokers.earlier_releases import REPOSITORY, source_of
from tests.support.scale import seed_range

pytestmark = pytest.mark.old_defaults

REFERENCE = "af202eb6b"


class Versions(NamedTuple):
    reference: Version
    today: Version


@pytest.fixture(scope="module")
def versions(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Versions]:
    folder = tmp_path_factory.mktemp("equivalence")
    commit = REFERENCE
    if name := os.environ.get("EQUIVALENCE_REFERENCE"):  # sources are cached by name, and a branch can move
        commit = subprocess.check_output(["git", "rev-parse", "--short=9", name], cwd=REPOSITORY, text=True).strip()
    uses_kernels = os.environ.get("EQUIVALENCE_KERNELS") == "1"
    with (
        closing(Version(source_of(commit, folder), folder, uses_kernels=uses_kernels)) as reference,
        closing(Version(REPOSITORY, folder, uses_kernels=uses_kernels)) as today,
    ):
        yield Versions(reference, today)


def problems_of(case: Case, versions: Versions) -> list[str]:
    """Return how the first run that is not like the reference's differs from it."""
    reference, today = versions
    old_state = reference.call("begin", case)
    expected = reference.call("finish", case, old_state)
    new_state = today.call("begin", case)
    runs = [("today's package runs both parts", today, new_state)]
    if new_state != old_state:  # otherwise these would repeat the runs above
        runs.append(("today's package continues from the reference's state", today, old_state))
        runs.append(("the reference continues from today's state", reference, new_state))
    for title, version, state in runs:
        if found := differences(expected, version.call("finish", case, state)):
            return [f"The outcome differs if {title}:", *found]
    return []


def check(versions: Versions, kind: str, partitions: int, seed: int) -> None:
    case = generate(kind, seed, partitions)
    try:
        problems = problems_of(case, versions)
    except RunFailed as error:
        problems = [str(error)]
    if problems:
        test = f"{os.path.relpath(__file__, REPOSITORY)}::test_many_programs[{kind}-{partitions}]"
        repeat = f"To repeat seed {seed}: PROVE_SEED={seed} PROVE_EQUIVALENCE=1 pytest '{test}'"
        pytest.fail("\n".join([repeat, str(case), *problems]), pytrace=False)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "partitions"), [*((kind, 12) for kind in STEPS), ("processor", 1), ("session", 1)])
def test_one_program(versions: Versions, kind: str, partitions: int) -> None:
    check(versions, kind, partitions, 0)


@pytest.mark.prove
@pytest.mark.timeout(7200)
@pytest.mark.parametrize("partitions", [1, 12])
@pytest.mark.parametrize("kind", STEPS)
def test_many_programs(versions: Versions, kind: str, partitions: int) -> None:
    for seed in seed_range("equivalence", test=2, prove=100):
        check(versions, kind, partitions, seed)
