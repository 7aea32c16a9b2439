"""The same raw requests to three nodes of Apache Kafka 4.3.1 and to three of Moldau; the answers compared.

By hand: `python -m tests.conformance.report PART_OF_A_NAME`.
"""

from __future__ import annotations

import json

import pytest

from tests.conformance.clusters import load_cluster_scenarios
from tests.conformance.compare import differences, gone, known, unlisted
from tests.conformance.running import Told, load_scenarios

SCENARIOS = load_cluster_scenarios()
ENOUGH = 140


@pytest.mark.parametrize("name", sorted(SCENARIOS))
def test_both_clusters_answer_the_same(name: str, cluster_transcripts: dict[str, tuple[Told, Told]]) -> None:
    kafka, moldau = cluster_transcripts[name]
    assert not kafka.failure, f"on Apache Kafka:\n{kafka.failure}\n{json.dumps(kafka.transcript, indent=1)}"
    assert not moldau.failure, f"on Moldau:\n{moldau.failure}\n{json.dumps(moldau.transcript, indent=1)}"
    found = unlisted(differences(name, kafka.transcript, moldau.transcript), known(name))
    assert not found, "\n".join(str(each) for each in found)


def test_every_listed_deviation_of_clusters_is_there(cluster_transcripts: dict[str, tuple[Told, Told]]) -> None:
    told = cluster_transcripts.items()
    found = [each for name, (kafka, moldau) in told for each in differences(name, kafka[0], moldau[0])]
    outdated = gone(found, cluster_transcripts, SCENARIOS, load_scenarios())
    assert not outdated, "no longer so:\n" + "\n".join(str(each) for each in outdated)


def test_each_scenario_names_a_distinct_behaviour() -> None:
    behaviours = [each.behaviour for each in SCENARIOS.values()]
    assert len(behaviours) >= ENOUGH
    assert all(behaviours)
    assert len(set(behaviours)) == len(behaviours)
