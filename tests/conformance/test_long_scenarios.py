"""Scenarios that are too long for a recording run on Moldau and on a live Apache Kafka, and are compared directly."""

from __future__ import annotations

import pytest

from tests.conformance.compare import differences, known, unlisted
from tests.conformance.running import Told
from tests.conformance.suite import load_scenarios, run, selected
from tests.support import requirements

pytestmark = [pytest.mark.prove, pytest.mark.timeout(1800)]  # the first test waits for all scenarios

SCENARIOS = load_scenarios(recorded=False)


@pytest.fixture(scope="module")
def told(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> list[dict[str, Told]]:
    requirements.need_peer()
    return [run(tmp_path_factory.mktemp("long"), selected(request, SCENARIOS), kafka=kafka) for kafka in (True, False)]


@pytest.mark.parametrize("name", SCENARIOS)
def test_moldau_responds_like_a_live_kafka(name: str, told: list[dict[str, Told]]) -> None:
    kafka, moldau = told
    found = unlisted(differences(name, kafka[name].checked(), moldau[name].checked()), known(name))
    assert not found, "\n".join(map(str, found))
