"""A live Apache Kafka, as a single node and as a cluster, responds exactly as in the recordings."""

from __future__ import annotations

import json

import pytest

from tests.conformance.compare import differences
from tests.conformance.recorded import COMMAND, Recordings
from tests.conformance.running import Told
from tests.conformance.suite import load_scenarios, run, selected
from tests.support import requirements

pytestmark = [pytest.mark.external, pytest.mark.timeout(900)]  # the first test waits for all scenarios

SCENARIOS = load_scenarios()


@pytest.fixture(scope="module")
def recordings() -> Recordings:
    return Recordings()


@pytest.fixture(scope="module")
def told(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Told]:
    requirements.need_peer()
    return run(tmp_path_factory.mktemp("kafka"), selected(request, SCENARIOS), kafka=True)


@pytest.mark.parametrize("name", SCENARIOS)
def test_kafka_responds_as_recorded(name: str, told: dict[str, Told], recordings: Recordings) -> None:
    lines = [
        f"{at}\n    recorded: {json.dumps(recorded)}\n    live:     {json.dumps(live)}"
        for _, at, recorded, live in differences(name, recordings[name], told[name].checked())
    ]
    assert not lines, "\n".join([*lines, f"If the scenario has changed, run `{COMMAND} {name}`."])
