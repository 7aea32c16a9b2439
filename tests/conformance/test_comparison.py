"""The comparison finds what differs, and the scenarios, recordings and deviations belong together."""

from __future__ import annotations

import gzip
import json
from pathlib import Path
from typing import Any

import pytest

from moldau.core.protocol.messages.find_coordinator import FindCoordinatorResponse
from moldau.core.protocol.messages.metadata import MetadataResponseTopic
from tests.conformance.asking import Scenario
from tests.conformance.compare import ABSENT, Difference, differences, documented, fits, gone, table, unlisted
from tests.conformance.forge import Item, batch, one, packed
from tests.conformance.plain import Plainer
from tests.conformance.recorded import COMMAND, Recordings
from tests.conformance.suite import load_scenarios

SCENARIOS = load_scenarios()
BEGUN_MS = 1_700_001_200_000
SENT_MS = 1_700_000_000_000


def test_each_scenario_has_a_recording_and_each_recording_a_scenario() -> None:
    mismatches = Recordings().mismatches(SCENARIOS)
    assert not mismatches, "\n".join(mismatches)


@pytest.mark.parametrize(("on_cluster", "at_least"), [(False, 750), (True, 140)])
def test_each_scenario_names_a_distinct_behaviour(on_cluster: bool, at_least: int) -> None:
    behaviours = [scenario.behaviour for scenario in SCENARIOS.values() if scenario.on_cluster == on_cluster]
    assert all(behaviours)
    assert len(set(behaviours)) == len(behaviours) >= at_least


def test_each_deviation_is_documented_and_names_a_scenario() -> None:
    rows = documented()
    for row in table():
        assert row.what in rows, f"docs/internals/deviations.md has no row {row.what!r}"
        assert row.reason
        for entry in row.differs:
            assert any(fits(entry.scenario, name) for name in SCENARIOS), f"{row.what}: {entry.scenario}"
            assert entry.kafka != entry.moldau, str(entry)


def test_recording_some_scenarios_keeps_the_others_and_drops_the_deleted(tmp_path: Path) -> None:
    kept, changed, added, deleted = (Scenario(name, area, "", print) for name, area in ("ka", "ca", "ab", "dc"))
    Recordings(tmp_path).save({name: {"1 old": [1.0, "ü", None]} for name in "kcd"}, [kept, changed, deleted])
    missing, left_over = Recordings(tmp_path).mismatches("kca")
    assert f"{COMMAND} a" in missing
    assert f"{COMMAND} d" in left_over

    Recordings(tmp_path).save({"c": {"1 new": {"x": 1}, "2 new": True}, "a": {}}, [kept, changed, added])
    stored = Recordings(tmp_path)
    assert stored.mismatches("kca") == []
    assert (stored["k"], stored["c"]) == ({"1 old": [1.0, "ü", None]}, {"1 new": {"x": 1}, "2 new": True})
    assert ' "1 new": {"x":1},' in (tmp_path / "node" / "a.json").read_text().splitlines()
    with pytest.raises(AssertionError, match=f"{COMMAND} d"):
        stored["d"]


@pytest.mark.parametrize(
    ("kafka", "moldau", "expected"),
    [
        ({"a": [{"b": 1, "c": None}]}, {"a": [{"c": None, "b": 1}]}, []),
        ({"a": [{"b": 1, "c": "x"}]}, {"a": [{"b": 2, "c": None}]}, [("a[0].b", 1, 2), ("a[0].c", "x", None)]),
        ({"a": 1}, {"a": True}, [("a", 1, True)]),
        ({"a": []}, {"a": None}, [("a", [], None)]),
        ({"a": {"x": 1}}, {"b": None}, [("a", {"x": 1}, ABSENT), ("b", ABSENT, None)]),
        ({"a": [1, 2], "b": []}, {"a": [2], "b": [3]}, [("a[0]", 1, 2), ("a[1]", 2, ABSENT), ("b[0]", ABSENT, 3)]),
    ],
)
def test_every_differing_value_is_found(kafka: Any, moldau: Any, expected: list[tuple[str, Any, Any]]) -> None:
    assert [found[1:] for found in differences("s", kafka, moldau)] == expected


@pytest.mark.parametrize("change", [{"scenario": "fetch"}, {"at": "1.a[0].code"}, {"kafka": 3}, {"moldau": 3}])
def test_a_deviation_covers_only_its_scenarios_places_and_values(change: dict[str, Any]) -> None:
    listed = [Difference("produce_*", "*.a[0].b", 1, 2)]
    found = Difference("produce_one", "1.a[0].b", 1, 2)
    other = found._replace(**change)
    assert unlisted([found, other], listed) == [other]


def test_a_deviation_is_outdated_only_if_its_scenario_ran_without_it() -> None:
    entry = next(entry for row in table() for entry in row.differs if entry.scenario in SCENARIOS)
    assert entry in gone([], [entry.scenario], SCENARIOS)
    assert entry not in gone([entry], [entry.scenario], SCENARIOS)
    assert entry not in gone([], [], SCENARIOS)


def plain(value: Any) -> str:
    return json.dumps(Plainer(BEGUN_MS, SENT_MS).plain(value))


@pytest.mark.parametrize(
    "change",
    [{"error_code": 15}, {"error_message": "no"}, {"node_id": 2}, {"host": "127.0.0.2"}, {"port": -1}],
)
def test_normalizing_hides_the_port_and_no_other_change(change: dict[str, Any]) -> None:
    def response(**fields: Any) -> str:
        return plain(FindCoordinatorResponse(**{"node_id": 1, "host": "127.0.0.1", "port": 9092, **fields}))

    assert response(port=9093) == response() != response(**change)


def test_normalizing_keeps_which_ids_are_equal() -> None:
    def topics(*ids: int) -> str:
        return plain([MetadataResponseTopic(topic_id=bytes([id]) * 16) for id in ids])

    assert topics(1, 2, 1) == topics(7, 5, 7)
    assert len({topics(1, 2, 1), topics(1, 2, 2), topics(1, 2, 3), topics(1, 2, 0)}) == 4


def test_normalizing_hides_the_time_of_the_run_and_no_other_change_of_a_batch() -> None:
    def normalized(data: bytes, later_ms: int = 0) -> str:
        return json.dumps(Plainer(BEGUN_MS + later_ms, SENT_MS + later_ms).batches(data))

    good = one(SENT_MS)
    for size in (len(good), len(good) - 1, 40):
        assert normalized(good[:size]) == normalized(one(SENT_MS + 5)[:size], 5)
    for at in range(len(good)):
        assert normalized(good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :]) != normalized(good), at


def test_a_batch_that_the_broker_compressed_again_differs() -> None:
    sent = batch([Item()], SENT_MS, attributes=1)
    again = packed([Item()], SENT_MS, gzip.compress(gzip.decompress(sent[61:]), mtime=1), attributes=1)
    plainer = Plainer(BEGUN_MS, SENT_MS)
    assert plainer.batches(sent)[0]["records"] == plainer.batches(one(SENT_MS))[0]["records"]
    assert plainer.batches(sent) != plainer.batches(again)
