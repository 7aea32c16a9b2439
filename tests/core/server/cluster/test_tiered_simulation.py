"""Tiered topics under crashes, moves and a failing store; and bugs that must not get through."""

from __future__ import annotations

import itertools
import logging
from collections import Counter
from collections.abc import Callable, Iterator

import pytest

from moldau.core.log import retention
from moldau.core.log.remote import planning, upload
from moldau.core.log.remote.jobs import LoadProducers
from moldau.core.log.remote.remote_log import RemoteLog
from tests.conftest import Result
from tests.support.scale import proving
from tests.support.simulation.seeds import Seeds
from tests.support.virtual_cluster import tiered_crash_points as points
from tests.support.virtual_cluster.clients import Broken
from tests.support.virtual_cluster.object_store import FAULTS, MemoryStore, VirtualJobs
from tests.support.virtual_cluster.tiered_simulation import run

SEEDS = Seeds("tiered_seeds", test=1, prove=5_000, piece=25)
BUG_SEEDS = 60  # each bug shows within this many
EVENTS = {
    "crash",
    "crashed at a step",
    "crash_all",
    "power cut in page-cache mode",
    "stop_cleanly",
    "freeze",
    "isolate",
    "change_leader",
    "move",
    "trim",
    "recreate",
    "interrupt_store",
    "expired",
    *FAULTS,
    "relocate",
    "outrun_manifest",
    "outdated manifest",
    "UploadSegment",
    "DownloadChunk",
    "LoadProducers",
    "DeleteTopic",
}
# The full size of `make prove` crashes at every step.
STRIDE = 1 if proving() else 17
SCENARIOS = [points.upload, points.expiry, points.follower_start, points.topic_deletion]


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.slow
@pytest.mark.parametrize("first", SEEDS.pieces())
def test_every_record_within_retention_stays_readable_and_no_object_is_left(first: int, result: Result) -> None:
    SEEDS.run(first, run, result)


@pytest.mark.prove
def test_the_schedules_contain_every_disturbance_and_every_job() -> None:
    seen: Counter[str] = Counter()
    for seed in range(BUG_SEEDS):
        seen += run(seed)
        if seen.keys() >= EVENTS:
            return
    pytest.fail(f"never happened: {EVENTS - seen.keys()}")


@pytest.mark.slow
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_a_power_cut_during_an_operation_loses_no_record_and_leaves_no_object(scenario: points.Scenario) -> None:
    assert points.crash_at(scenario, 25, power=True)


@pytest.mark.prove
@pytest.mark.parametrize("power", [True, False], ids=["power cut", "kill"])
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_a_crash_at_any_step_loses_no_record_and_leaves_no_object(scenario: points.Scenario, power: bool) -> None:
    for step in itertools.count(STRIDE // 2 * power, STRIDE):
        try:
            if not points.crash_at(scenario, step, power=power):
                break
        except Broken as error:
            raise Broken(f"step {step}: {error}") from error
    assert step >= 2 * STRIDE


def _delete_before_the_upload(patch: pytest.MonkeyPatch) -> None:
    delete = retention.delete_local_copies
    patch.setattr(retention, "delete_local_copies", lambda log, _end, *rest: delete(log, log.committed_offset, *rest))


def _expire_a_segment_too_early(patch: pytest.MonkeyPatch) -> None:
    expired = planning.expired_offset
    patch.setattr(planning, "expired_offset", lambda log, manifest, now_ms: expired(log, manifest, now_ms + 2000))


def _ignore_markers_in_later_segments(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(upload._Aborts, "resolve", lambda _self, _later: (0, 0))


def _start_replicas_without_producers(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LoadProducers, "run", lambda *_: upload.ProducerStateManager().encode_snapshot())


def _search_only_local_times(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(RemoteLog, "offset_for_timestamp", lambda *_, **__: None)


def _never_sweep(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(VirtualJobs, "folders", lambda _self, _path: [])


def _write_manifests_unconditionally(patch: pytest.MonkeyPatch) -> None:
    conditional = MemoryStore.replace

    def overwrite(store: MemoryStore, key: str, content: bytes, version: str | None) -> str:
        stored = store.get(key)
        return conditional(store, key, content, stored.version if stored and "manifest" in key else version)

    patch.setattr(MemoryStore, "replace", overwrite)


# Earlier seeds take long to show the bug.
FIRST_SEEDS = {_start_replicas_without_producers: 4, _write_manifests_unconditionally: 27}


@pytest.mark.prove
@pytest.mark.parametrize(
    ("plant", "rule"),
    [
        (_delete_before_the_upload, "which are not in the manifest"),
        (_expire_a_segment_too_early, "may be deleted"),
        (_ignore_markers_in_later_segments, "an aborted record is visible"),
        (_start_replicas_without_producers, "does not recognise the retry"),
        (_search_only_local_times, "the search for time"),
        (_never_sweep, "unlisted objects"),
        (_write_manifests_unconditionally, "manifest"),
    ],
)
def test_a_planted_bug_breaks_its_rule(
    plant: Callable[[pytest.MonkeyPatch], None], rule: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    others = []
    for seed in range(FIRST_SEEDS.get(plant, 0), BUG_SEEDS):
        try:
            run(seed)
        except Broken as error:
            if rule in str(error):
                return
            others.append(f"seed {seed}: {error}")
    pytest.fail(f"no seed breaks this rule; other failures: {others}")
