"""A registry serves the schemas that a mirror copies, and accepts writes after the promotion."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition

from moldau.cli.main import run
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.metadata import all_topics
from moldau.client.admin.tenants import create_tenant
from moldau.client.admin.users import set_password
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError
from moldau.core.protocol.messages.list_groups import ListGroupsRequest, ListGroupsResponse
from moldau.core.services.mirror import metadata_sync
from moldau.registry.server import RegistryServer, RegistrySettings
from moldau.registry.store.schema_parser import SchemaParser
from moldau.registry.store.state import RegistryState
from moldau.registry.store.tenant_records import TenantKey
from moldau.registry.store.topic import RegistryView
from moldau.registry.tenants import mirrored_schemas
from moldau.registry.tenants.decisions import TenantSchemaLimits, inside_tenant
from moldau.serialization.registry_client import RegistryClient, RegistryRejected
from moldau.serialization.wire_format import prefix
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.mirrors import mirror_control, promote_mirror, start_mirror, wait_until_caught_up
from tests.support.security.authorized_broker import SETTINGS
from tests.support.security.sasl_listener import add_sasl
from tests.support.security.sasl_logins import SHA256
from tests.support.waiting import wait_until

RED = TenantKey("red", "id")
# Karapace orders the fields of keys differently from Confluent's registry, and may write spaces.
SCHEMA_KEY = b'{"subject": "a-value", "version": 3, "magic": 1, "keytype": "SCHEMA"}'
RECORDS = [
    (SCHEMA_KEY, b'{"subject": "a-value", "version": 3, "id": 7, "schema": "\\"int\\"", "deleted": false}'),
    (b'{"subject": null, "magic": 0, "keytype": "CONFIG"}', b'{"compatibilityLevel": "FULL"}'),
    (b'{"keytype":"NOOP","magic":0}', None),
]


def copy(source: RegistryState, target: RegistryState, *, is_mirrored: bool = True) -> int:
    decide = partial(mirrored_schemas.decide_copy, source, is_mirrored=is_mirrored)
    view = RegistryView(target, SchemaParser(target))
    records, _ = inside_tenant(RED, TenantSchemaLimits(), decide, view, by_mirror=True)
    for record in records:
        target.replay(*record)
    return len(records)


def test_a_tenant_follows_the_records_of_another_registry_until_it_owns_them() -> None:
    source, target = RegistryState(), RegistryState()
    for record in RECORDS:
        source.replay(*record)
    assert [copy(source, target), copy(source, target)] == [3, 0]
    red = target.of_tenant(RED)
    assert (red.with_id(7)[0].place, red.level("a-value"), target.subjects()) == (("a-value", 3), "FULL", [])
    copy(RegistryState(), target)
    assert red.with_id(7) == []
    copy(source, target, is_mirrored=False)
    with pytest.raises(MoldauError, match="already has schemas"):
        copy(RegistryState(), target)


def test_the_stored_marker_of_a_mirrored_tenant_is_read() -> None:
    state = RegistryState()
    state.replay(b'{"keytype":"NOOP","subject":":.__tenant.red.id:","mirror":true,"magic":0}', b'{"mirrored":true}')
    assert state.of_tenant(RED).is_mirrored


class RegistrySite:
    """A broker with the tenant `red`, a registry, and clients for an operator and for the tenant."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        broker = ThreadedBroker(
            directory, {**SETTINGS, "super.users": "User:alice", "group.initial.rebalance.delay.ms": "0"}
        )
        self.login = add_sasl(broker).librdkafka()
        self.connection = connection = Connection.build(None, "", overrides=self.login)
        self.bootstrap = stack.enter_context(broker).bootstrap
        create_tenant(connection, "red", {"admins": "User:ann"})
        set_password(connection, "red/ann", "secret", [SHA256])
        self.registry = RegistryServer(connection, RegistrySettings(port=0))
        stack.callback(self.registry.close)
        self.registry.start()
        wait_until(lambda: self.registry.leadership.leads, "the registry leads")
        self.operator, self.red = (
            stack.enter_context(RegistryClient(self.registry.url, user=user, password="secret"))
            for user in ("alice", "red/ann")
        )


@pytest.fixture
def sites(tmp_path: Path, monkeypatch) -> Iterator[list[RegistrySite]]:
    monkeypatch.setattr(mirrored_schemas, "INTERVAL_S", 0.2)
    with ExitStack() as stack:
        yield [RegistrySite(tmp_path / name, stack) for name in ("old", "new")]


def is_writable(client: RegistryClient) -> bool:
    with suppress(RegistryRejected):
        return bool(client.register("new-value", '"string"'))
    return False


@pytest.mark.slow
def test_a_running_registry_takes_over_the_schemas_of_a_cluster_and_its_tenants(sites) -> None:
    old, new = sites
    old.operator.register("a-value", '"int"')
    old.red.register("b-value", '"long"')
    create_tenant(old.connection, "late")
    old.operator.request("POST", "/tenants/late/subjects/c-value/versions", {"schema": '"int"'})
    start_mirror(new.bootstrap, old.bootstrap, {"topics": "orders"})
    with mirror_control(new.bootstrap) as control:
        wait_until(lambda: "moldau mirror repair old" in str(control.status().problems), state=control.status)
    assert run(["topic", "delete", "_schemas", "--yes", "-b", new.bootstrap]) == 0
    wait_until_caught_up(new.bootstrap)
    wait_until(new.red.subjects, "the tenant has its schemas")
    assert new.operator.version("a-value") == old.operator.version("a-value")
    assert new.red.version("b-value") == old.red.version("b-value")
    with pytest.raises(RegistryRejected, match="moldau mirror promote old"):
        new.red.register("new-value", '"string"')
    promote_mirror(new.bootstrap)
    wait_until(lambda: is_writable(new.red), "the registry is writable")
    assert (old.red.subjects(), new.red.subjects()) == (["b-value"], ["b-value", "new-value"])
    create_tenant(new.connection, "late")
    assert new.operator.request("GET", "/tenants/late/subjects") == ["c-value"]


@pytest.mark.slow
def test_the_schemas_of_a_cluster_move_into_a_tenant(sites) -> None:
    old, new = sites
    old.operator.register("a-value", '"int"')
    start_mirror(new.bootstrap, old.bootstrap, {"tenant": "red"})
    wait_until(new.red.subjects, "the tenant has the schemas")
    with pytest.raises(RegistryRejected, match="A mirror copies"):
        new.red.register("new-value", '"string"')
    old.operator.register("b-value", '"long"')
    promote_mirror(new.bootstrap)
    wait_until(lambda: is_writable(new.red), "the tenant's schemas are writable")
    assert [new.red.schema(id).text for id in (1, 2)] == ['"int"', '"long"']
    assert new.operator.subjects() == []


def write_record(site: RegistrySite, topic: str, schema_id: int) -> None:
    Admin(site.connection).create_unless_exists(topic, partitions=1, replication_factor=1, configs={})
    producer = site.connection.producer({"enable.idempotence": False})
    producer.produce(topic, prefix(schema_id) + b"\x02")
    assert producer.flush(60) == 0


def commit_offset(site: RegistrySite, group: str, topic: str) -> None:
    consumer = Consumer({**site.login, "group.id": group})
    consumer.commit(offsets=[TopicPartition(topic, 0, 1)], asynchronous=False)
    consumer.close()


def topics_and_groups(site: RegistrySite, tenant: str) -> tuple[list[str], list[str]]:
    """Return what the tenant's administrator sees."""
    login = site.login | {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": f"{tenant}/ann"}
    with BrokerPool(Connection.build(None, "", overrides=login)) as brokers:
        groups = brokers.any.ask(ListGroupsRequest(), ListGroupsResponse).groups
        return sorted(all_topics(brokers)), sorted(group.group_id for group in groups)


def wait_for_subjects(client: RegistryClient, *subjects: str) -> None:
    wait_until(lambda: client.subjects() == list(subjects), state=client.subjects)


@pytest.mark.slow
def test_two_teams_get_only_their_own_schemas_and_groups(sites) -> None:
    old, new = sites
    create_tenant(new.connection, "blue", {"admins": "User:ann"})
    set_password(new.connection, "blue/ann", "secret", [SHA256])
    write_record(old, "red._schemas", 0)
    commit_offset(old, "schema-backup", "_schemas")
    for schema_id, team, schema in ((1, "red", '"int"'), (2, "blue", '"long"')):
        old.operator.register(f"{team}-orders-value", schema)
        write_record(old, f"{team}-orders", schema_id)
        commit_offset(old, f"{team}-billing", f"{team}-orders")
        start_mirror(new.bootstrap, old.bootstrap, {"tenant": team, "topics": f"{team}-.*"}, name=team)
    wait_for_subjects(new.red, "red-orders-value")
    promote_mirror(new.bootstrap, name="red")
    old.operator.register("com.blue.Late", '"bytes"')
    with mirror_control(new.bootstrap, "blue") as control:
        control.alter({"schemas.subjects": r"com\.blue\..*"})
    promote_mirror(new.bootstrap, name="blue")
    with RegistryClient(new.registry.url, user="blue/ann", password="secret") as blue:
        wait_until(lambda: is_writable(new.red) and is_writable(blue), "both tenants' schemas are writable")
        assert blue.subjects() == ["blue-orders-value", "com.blue.Late", "new-value"]
        assert blue.schema(2).text == '"long"'
    assert new.red.subjects() == ["new-value", "red-orders-value"]
    with pytest.raises(RegistryRejected, match="not found"):
        new.red.request("GET", "/schemas/ids/2")
    for team in ("red", "blue"):
        assert topics_and_groups(new, team) == (["_schemas", f"{team}-orders"], [f"{team}-billing"])


@pytest.mark.slow
def test_running_registries_follow_the_cleaning_of_a_raw_copy(sites, monkeypatch, request) -> None:
    old, new = sites
    for subject, schema in (("com.red.Order", '"int"'), ("orders-key", '"long"'), ("secret-value", '"bytes"')):
        old.operator.register(subject, schema)
    write_record(old, "orders", 1)
    with monkeypatch.context() as before_upgrade:
        before_upgrade.setattr(metadata_sync, "outdated_brokers", lambda _: ["1"])
        start_mirror(new.bootstrap, old.bootstrap, {"tenant": "red", "topics": "orders"})
        assert "until all brokers are upgraded" in str(wait_until_caught_up(new.bootstrap).notes)
        login = new.login | {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": "red/ann"}
        own_registry = RegistryServer(Connection.build(None, "", overrides=login), RegistrySettings(port=0))
        request.addfinalizer(own_registry.close)
        own_registry.start()
        own = RegistryClient(own_registry.url, user="red/ann", password="secret")
        request.addfinalizer(own.close)
        for client in (new.red, own):
            wait_for_subjects(client, "com.red.Order", "orders-key", "secret-value")
    for client in (new.red, own):
        wait_for_subjects(client, "com.red.Order", "orders-key")
    old.operator.register("com.red.Order", '"double"')
    with mirror_control(new.bootstrap) as control:
        control.alter({"schemas.subjects": "com.red.Order"})
    promote_mirror(new.bootstrap)
    for client in (new.red, own):
        wait_until(partial(is_writable, client), "the tenant's schemas are writable")
        assert [client.schema(id).text for id in (1, 2, 4)] == ['"int"', '"long"', '"double"']
