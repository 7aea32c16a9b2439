"""The test of a store at the start of tiered storage."""

from functools import cache

import pytest

from moldau.client.config import Connection
from moldau.client.diagnostics.remote_health import remote_problems
from moldau.core.base.clock import SystemClock
from moldau.core.base.executors import do_nothing
from moldau.core.log.remote.bucket import Bucket, Writer
from moldau.core.log.remote.object_store import RemoteError
from moldau.core.services.tiering.store_check import StoreCheck
from tests.support.apps.fake_s3 import FakeS3
from tests.support.apps.s3_server import broker_settings
from tests.support.apps.web_server import Reply
from tests.support.brokers.in_process import InProcessBroker
from tests.support.virtual_cluster.object_store import MemoryStore
from tests.support.waiting import wait_until


def ignoring_conditions(store, *, of_creation):
    def replace(key, content, version):
        if (version is None) == of_creation and (stored := store.get(key)):
            version = stored.version
        return MemoryStore.replace(store, key, content, version)

    return replace


@pytest.mark.parametrize(
    ("method", "faulty", "message"),
    [
        ("replace", lambda store: ignoring_conditions(store, of_creation=True), "ignores .*If-None-Match"),
        ("replace", lambda store: ignoring_conditions(store, of_creation=False), "ignores .*If-Match"),
        ("get", lambda _: lambda _: None, "does not create"),
        ("get", lambda store: cache(store.get), "written last"),
        ("folders", lambda _: lambda _: [], "does not list"),
        ("delete_folder", lambda _: lambda _: None, "deleted object"),
    ],
)
def test_a_fault_is_named_until_it_is_fixed(method, faulty, message):
    store = MemoryStore()
    check = StoreCheck(store)
    setattr(store, method, faulty(store))
    with pytest.raises(RemoteError, match=message):
        check.run()
    with pytest.raises(RemoteError):
        check.run()
    delattr(store, method)
    check.run()


def test_a_good_store_is_tested_once_and_left_empty():
    store = MemoryStore()
    check = StoreCheck(store)
    check.run()
    store.get = pytest.fail
    check.run()
    assert store.objects == {}


@pytest.mark.slow
def test_a_fault_is_reported_before_any_topic_is_tiered(tmp_path, caplog):
    with FakeS3() as server:
        respond = server.respond
        server.respond = lambda request: Reply(412) if "If-Match" in request.headers else respond(request)
        with InProcessBroker(tmp_path, broker_settings(server.url)) as broker:
            connection = Connection.build(f"127.0.0.1:{broker.port}", "")
            wait_until(lambda: "If-Match" in str(remote_problems(connection)))
    assert "cannot use its store: the store rejects a conditional write" in caplog.text


@pytest.mark.parametrize("method", ["replace", "delete_folder"])
def test_a_prefix_that_is_in_use_gets_a_warning_for_what_earlier_releases_accepted(method, caplog):
    def claim(*check):
        Bucket(store, None, SystemClock(), do_nothing, *check).claim(Writer("cluster", "", False), uploads=True)

    store = MemoryStore()
    setattr(store, method, ignoring_conditions(store, of_creation=False) if method == "replace" else do_nothing)
    with pytest.raises(RemoteError):
        claim(StoreCheck(store).run)
    claim()
    claim(StoreCheck(store).run)
    assert "fails a test" in caplog.text
    store.replace = ignoring_conditions(store, of_creation=True)
    with pytest.raises(RemoteError, match="If-None-Match"):
        claim(StoreCheck(store).run)
