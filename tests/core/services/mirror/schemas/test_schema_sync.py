"""The leader of a tenant's `_schemas` keeps it equal to the selection, also after failures."""

from types import SimpleNamespace

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.admin.tenants import create_tenant
from moldau.client.config import Connection
from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.replication.fetcher.mirrored_partition import MirroredPartition
from moldau.core.services.mirror import metadata_sync
from moldau.serialization.wire_format import prefix
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.mirrors import (
    mirror_control,
    promote_mirror,
    schema_record,
    start_mirror,
    stored_schemas,
    wait_until_caught_up,
)
from tests.support.security.authorized_broker import SETTINGS
from tests.support.waiting import TIMEOUT_S, wait_until

pytestmark = pytest.mark.slow

MIRROR = {"tenant": "red", "topics": "orders"}


@pytest.fixture
def sites(tmp_path):
    with (
        ThreadedBroker(tmp_path / "old") as old,
        ThreadedBroker(tmp_path / "new", SETTINGS | {"super.users": "User:ANONYMOUS"}) as new,
    ):
        source = Connection.build(old.bootstrap, "")
        Admin(source).create_unless_exists("_schemas", 1, 1, {"cleanup.policy": "compact"})
        Admin(source).create_unless_exists("orders", partitions=1, replication_factor=1, configs={})
        create_tenant(Connection.build(new.bootstrap, ""), "red")

        def write(topic, *records):
            producer = source.producer({"enable.idempotence": False})
            for key, value in records:
                producer.produce(topic, value, key)
            assert producer.flush(TIMEOUT_S) == 0

        def schemas():
            wait_until_caught_up(new.bootstrap)
            return stored_schemas(new.bootstrap, "red")

        write("_schemas", schema_record("orders-key", 1), schema_record("com.Order", 2), schema_record("blue-key", 3))
        write("orders", (None, prefix(2)))
        yield SimpleNamespace(old=old.bootstrap, new=new.bootstrap, write=write, schemas=schemas)


def test_a_used_schema_needs_a_setting_and_a_replaced_schema_stops_the_selection(sites):
    start_mirror(sites.new, sites.old, MIRROR)
    with mirror_control(sites.new) as control:

        def codes():
            return [problem.code for problem in control.status().problems]

        wait_until(lambda: codes() == ["unselected_schemas"], state=codes)
        control.alter({"schemas.scan": "false"})
        assert "com.Order" not in sites.schemas()
        control.alter({"schemas.scan": "true", "schemas.subjects": "com.Order"})
        assert "com.Order" in sites.schemas()
        control.alter({"topics": ".*"})
        assert "blue-key" in sites.schemas()
        sites.write("_schemas", schema_record("orders-key", 1, schema='"bytes"'))
        wait_until(lambda: control.status().conflicts == ["red._schemas"], state=control.status)
    assert "bytes" not in stored_schemas(sites.new, "red")


def test_a_subject_that_was_added_by_mistake_can_be_removed(sites):
    sites.write("orders", (prefix(3) + b"windowed", None))
    start_mirror(sites.new, sites.old, MIRROR | {"schemas.subjects": "com.Order"})
    assert "windowed ones" in str(wait_until_caught_up(sites.new).notes)
    with mirror_control(sites.new) as control:
        control.alter({"schemas.subjects": ".*"})
        assert "blue-key" in sites.schemas()
        control.alter({"schemas.subjects": "com.Order"})
        assert "blue-key" in sites.schemas()
        control.alter({"schemas.scan": "false"})
    text = sites.schemas()
    assert ("com.Order" in text, "blue-key" in text) == (True, False)


def test_the_cleaning_of_a_raw_copy_is_repeated_if_it_ends_after_a_tombstone(sites, monkeypatch):
    append_own = MirroredPartition.append_own

    def fail_after_tombstone(partition, key, value):
        refusal = append_own(partition, key, value)
        return Refusal(ErrorCode.KAFKA_STORAGE_ERROR) if value is None else refusal

    monkeypatch.setattr(MirroredPartition, "append_own", fail_after_tombstone)
    with monkeypatch.context() as before_upgrade:
        before_upgrade.setattr(metadata_sync, "outdated_brokers", lambda _: ["1"])
        start_mirror(sites.new, sites.old, MIRROR)
        assert "blue-key" in sites.schemas()
    text = sites.schemas()
    assert ("orders-key" in text, "com.Order" in text, "blue" in text) == (True, True, False)


def test_a_mirror_after_a_promotion_says_that_it_adds_no_schemas(sites):
    start_mirror(sites.new, sites.old, MIRROR | {"schemas.scan": "false"})
    notes = str(wait_until_caught_up(sites.new).notes)
    assert ("also for topics that move later" in notes, "adds none" in notes) == (True, False)
    promote_mirror(sites.new)
    settings = {"tenant": "red", "topics": "payments", "topics.exclude": "_schemas"}
    start_mirror(sites.new, sites.old, settings, name="second")
    assert "adds none" in str(wait_until_caught_up(sites.new, name="second").notes)
