"""Which store a node may read and write, as the claim decides."""

from __future__ import annotations

import pytest

from moldau.core.base.clock import SystemClock
from moldau.core.base.executors import do_nothing
from moldau.core.log.remote.bucket import Bucket, Writer
from moldau.core.log.remote.jobs import ClaimPrefix, CommitManifest, DeleteTopic, LoadManifest, MarkDeleted
from moldau.core.log.remote.manifest import Deletion, Manifest
from moldau.core.log.remote.object_store import NotOwner, RemoteError, Superseded
from moldau.core.services.tiering.store_check import StoreCheck
from tests.support.virtual_cluster.object_store import MemoryStore

PATH = "topics/logs/id/0"
NEW = Writer("cluster", "", False)
SETTLED = Writer("cluster", "", False, has_seen_claim=True)


def run(job, store):
    return job.run(Bucket(store, None, SystemClock(), do_nothing, StoreCheck(store).run), None)


@pytest.mark.parametrize("is_leader", [True, False])
def test_only_the_store_that_the_controller_has_confirmed_is_used(is_leader):
    shared = MemoryStore()
    private = MemoryStore()
    load = LoadManifest(PATH, SETTLED, is_leader)
    run(LoadManifest(PATH, NEW, True), private)  # a broker was faster than the controller
    run(ClaimPrefix(NEW), shared)
    assert run(load, shared).refusal == ""
    for store in (private, MemoryStore()):
        with pytest.raises(RemoteError, match="share any file:// folder"):
            run(load, store)


def test_a_store_that_rejects_writes_is_still_read(monkeypatch):
    store = MemoryStore()
    run(ClaimPrefix(NEW), store)
    stored = run(CommitManifest(PATH, SETTLED, Manifest("logs", 1, {}), None), store)

    def reject(*_):
        raise RemoteError("the store is full")

    monkeypatch.setattr(store, "replace", reject)
    assert run(LoadManifest(PATH, SETTLED, True), store) == (stored, None, "the store is full")


def test_only_a_cluster_that_has_issued_the_stamp_deletes_a_topic():
    store = MemoryStore()
    run(ClaimPrefix(NEW), store)
    run(CommitManifest(PATH, SETTLED, Manifest("logs", 1, {}), None), store)
    for stamps in ((0, 10), (0, 10), (10, 20)):  # a write whose response is lost is repeated
        run(ClaimPrefix(SETTLED._replace(stamps=stamps)), store)
    for stamps in ((0, 10), (10, 15), (10, 25)):
        with pytest.raises(Superseded):
            run(DeleteTopic("logs/id", SETTLED._replace(stamps=stamps)), store)
    assert store.get(f"{PATH}/manifest.json") is not None
    run(DeleteTopic("logs/id", SETTLED._replace(stamps=(30, 40))), store)  # the store is an older copy
    assert store.get(f"{PATH}/manifest.json") is None


def test_a_leader_gets_no_claim_with_a_stamp_that_its_cluster_has_not_issued():
    store = MemoryStore()
    run(ClaimPrefix(NEW._replace(stamps=(10, 20))), store)
    for stamps in ((10, 20), (20, 30)):
        assert run(LoadManifest(PATH, SETTLED._replace(stamps=stamps), True), store).claim.stamp == 20
    with pytest.raises(Superseded):
        run(LoadManifest(PATH, SETTLED._replace(stamps=(0, 10)), True), store)


def test_a_topic_is_marked_as_deleted_only_by_the_cluster_that_has_used_it_last():
    store = MemoryStore()
    run(ClaimPrefix(NEW), store)
    run(CommitManifest(PATH, SETTLED, Manifest("logs", 1, {}, leader_epoch=7), None), store)
    assert run(MarkDeleted("logs/id", SETTLED, Deletion(5000, 7)), store) is None
    store.put(f"{PATH}/segment/index.json", b"")
    for writer, epoch in ((SETTLED._replace(cluster_id="other"), 7), (SETTLED, 6)):
        with pytest.raises(NotOwner):
            run(MarkDeleted("logs/id", writer, Deletion(5000, epoch)), store)
    assert store.get("topics/logs/id/deleted.json") is None
    run(MarkDeleted("logs/id", SETTLED, Deletion(5000, 7)), store)
    assert b'"content":{"kept_until_ms":5000,"leader_epoch":7}' in store.get("topics/logs/id/deleted.json").content
