"""Moldau, as a single node and as a cluster, responds as Apache Kafka did in the recordings.

A difference fails unless deviations.json lists it. A listed difference that is gone fails too.
"""

from __future__ import annotations

import pytest

from tests.conformance.compare import differences, gone, known, unlisted
from tests.conformance.recorded import Recordings
from tests.conformance.running import Told
from tests.conformance.suite import load_scenarios, run, selected

pytestmark = [pytest.mark.essential, pytest.mark.old_defaults]  # later sets differ from Kafka's defaults on purpose

SCENARIOS = load_scenarios()


@pytest.fixture(scope="module")
def recordings() -> Recordings:
    return Recordings()


@pytest.fixture(scope="module")
def told(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Told]:
    return run(tmp_path_factory.mktemp("moldau"), selected(request, SCENARIOS), kafka=False)


@pytest.mark.parametrize("name", SCENARIOS)
def test_moldau_responds_like_kafka(name: str, told: dict[str, Told], recordings: Recordings) -> None:
    found = unlisted(differences(name, recordings[name], told[name].checked()), known(name))
    assert not found, "\n".join(map(str, found))


def test_every_listed_deviation_occurs(told: dict[str, Told], recordings: Recordings) -> None:
    found = [difference for name in told for difference in differences(name, recordings[name], told[name].transcript)]
    outdated = gone(found, told, SCENARIOS)
    assert not outdated, "\n".join(f"{entry.scenario}: {entry}" for entry in outdated)
