"""The same raw requests to Apache Kafka 4.3.1 and to Moldau; the answers compared field by field.

What differs is listed in deviations.json or fails; what is listed and does not differ fails as well.
"""

from __future__ import annotations

import json

import pytest

from tests.conformance.clusters import load_cluster_scenarios
from tests.conformance.compare import Difference, differences, documented, fits, gone, known, table, unlisted
from tests.conformance.mutants import leaves, mutated
from tests.conformance.running import Told, load_scenarios
from tests.support.scale import amount

SCENARIOS = load_scenarios()
ENOUGH = 750

Transcripts = dict[str, tuple[Told, Told]]


@pytest.mark.parametrize("name", sorted(SCENARIOS))
def test_moldau_responds_like_kafka_apart_from_listed_deviations(name: str, transcripts: Transcripts) -> None:
    kafka, moldau = transcripts[name]
    assert not kafka.failure, f"on Apache Kafka:\n{kafka.failure}\n{json.dumps(kafka.transcript, indent=1)}"
    assert not moldau.failure, f"on Moldau:\n{moldau.failure}\n{json.dumps(moldau.transcript, indent=1)}"
    found = list(differences(name, kafka.transcript, moldau.transcript))
    assert not unlisted(found, known(name)), _report(unlisted(found, known(name)))


def test_every_listed_deviation_is_there(transcripts: Transcripts) -> None:
    found = [each for name, (kafka, moldau) in transcripts.items() for each in differences(name, kafka[0], moldau[0])]
    outdated = gone(found, transcripts, SCENARIOS)
    assert not outdated, "no longer so:\n" + _report(outdated)


def test_a_change_of_any_response_field_is_reported_as_a_difference(transcripts: dict[str, tuple[Told, Told]]) -> None:
    """Whatever single value of whatever answer changes, a difference that nobody listed comes up."""
    for name, (kafka, moldau) in sorted(transcripts.items())[:: amount("leaf_scenario_step", test=5, prove=1)]:
        listed = known(name)
        for label, answer in moldau.transcript.items():
            theirs = kafka.transcript[label]
            before = unlisted(differences(name, theirs, answer, label), listed)
            for path in leaves(answer):
                told = differences(name, theirs, mutated(answer, path), label)
                assert unlisted(told, listed) != before, (name, label, path)


def test_the_table_and_the_document_say_the_same() -> None:
    names = SCENARIOS.keys() | load_cluster_scenarios().keys()
    for row in table():
        assert row.what in documented(), f"docs/internals/deviations.md has no row {row.what!r}"
        assert row.reason
        for difference in row.differs:
            assert any(fits(difference.scenario, name) for name in names), f"{row.what}: {difference.scenario}"
            assert difference.kafka != difference.moldau, str(difference)


def test_each_scenario_names_a_distinct_behaviour() -> None:
    behaviours = [each.behaviour for each in SCENARIOS.values()]
    assert len(behaviours) >= ENOUGH
    assert all(behaviours)
    assert len(set(behaviours)) == len(behaviours)


def _report(found: list[Difference]) -> str:
    return "\n".join(str(difference) for difference in found)
