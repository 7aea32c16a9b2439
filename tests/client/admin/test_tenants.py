"""A tenant's life on a running cluster: what blocks its creation, what its deletion leaves, and a restored backup."""

from __future__ import annotations

from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.admin import acls, quotas, tenants, users
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.configs import alter_configs
from moldau.client.admin.tenant_deletion import GROUP_RESOURCE, delete_tenant, tenant_contents
from moldau.client.admin.tenant_limits import parse_size, size_text
from moldau.client.config import Connection
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import KafkaError
from moldau.security import acl_text
from tests.support.brokers.in_process import InProcessBroker
from tests.support.tenants import Site, tenant_broker, tenant_cluster
from tests.support.waiting import wait_until

SMALL = {"offsets.topic.num.partitions": "3", "transaction.state.log.num.partitions": "3"}


@pytest.mark.parametrize(
    ("text", "size"),
    [("0B", 0), ("50GiB", 50 << 30), ("50GB", 5 * 10**10), ("1.5MiB", 3 << 19), ("1MB", 10**6), ("1TB", 10**12)],
)
def test_sizes_round_trip_through_text(text: str, size: int) -> None:
    assert (parse_size(text), size_text(size)) == (size, text)


@pytest.mark.parametrize("text", ["", "-1", "1.5", "5Gb", "1e9", "99999PiB"])
def test_an_invalid_size_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="not a size"):
        parse_size(text)


def test_tenants_need_an_authorizer(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker, pytest.raises(KafkaError, match="need an authorizer"):
        tenants.create_tenant(Connection.build(f"{broker.host}:{broker.port}", ""), "red")


def test_a_broker_that_cannot_list_resource_types_has_no_tenants(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker, pytest.MonkeyPatch.context() as patch:
        versions = BrokerConnection.versions
        patch.setattr(BrokerConnection, "versions", lambda link: {**versions(link), 74: (0, 0)})  # Kafka 3.7 to 4.0
        with pytest.raises(tenants.TenantsUnsupported):
            tenants.tenant_names(Connection.build(f"{broker.host}:{broker.port}", ""))


@pytest.mark.slow
def test_groups_transactional_ids_and_super_users_block_a_creation(tmp_path: Path) -> None:
    with tenant_broker(tmp_path, {**SMALL, "super.users": "User:root;User:ops/kim"}, names=()) as site:
        Admin(site.root).create_topic("t", 1, 1, {})
        Admin(site.root).commit("red.readers", {("t", 0): 0})
        site.root.producer({"transactional.id": "blue.job"}).init_transactions(60)
        blockers = {"red": "group red.readers", "blue": "transactional id blue.job", "ops": "super user User:ops/kim"}
        for name, blocker in blockers.items():
            with pytest.raises(KafkaError, match=blocker):
                tenants.create_tenant(site.root, name)

        # Somebody who cannot see the group must not conclude that there is none.
        site.add_user("half")
        acls.create_acls(site.root, acl_text.parse("allow User:half alter-configs on cluster"))
        with pytest.raises(KafkaError, match="describe on group"):
            tenants.create_tenant(site.connection("half"), "red")
        assert tenants.tenant_names(site.root) == []


def fill(site: Site, name: str) -> tuple[Producer, list[Consumer]]:
    """Give a tenant one of everything, with group members and an open transaction that would last for minutes."""
    own = site.connection(f"{name}/admin")
    Admin(own).create_topic("orders", 1, -1, {})
    Admin(own).new_topics(["orders"])
    acls.create_acls(own, acl_text.parse("allow User:app read on topic orders"))
    quotas.alter_quotas(own, {"user": "app"}, {"producer_byte_rate": 1000})
    users.create_token(own, None, ())
    with BrokerPool(own) as brokers:
        alter_configs(brokers.any, GROUP_RESOURCE, "consumer", {"consumer.session.timeout.ms": "60000"}, ())
    consumers = [
        own.consumer({"group.id": "classic", "group.instance.id": "a", "session.timeout.ms": 300_000}),
        own.consumer({"group.id": "consumer", "group.protocol": "consumer"}),
    ]
    for each in consumers:
        each.subscribe(["orders"])
    wait_until(lambda: all([each.poll(0.01) or each.assignment() for each in consumers]), "both groups have a member")  # noqa: C419
    producer = own.producer({"transactional.id": "job", "transaction.timeout.ms": 600_000})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("orders", b"x")
    producer.send_offsets_to_transaction([TopicPartition("orders", 0, 1)], consumers[0].consumer_group_metadata(), 60)
    assert producer.flush(60) == 0
    return producer, consumers


@pytest.mark.parametrize("nodes", [pytest.param(1, marks=pytest.mark.slow), pytest.param(3, marks=pytest.mark.prove)])
def test_a_later_tenant_of_the_same_name_inherits_nothing(tmp_path: Path, nodes: int) -> None:
    with (tenant_broker if nodes == 1 else tenant_cluster)(tmp_path, SMALL) as site:
        (_, red), (producer, blue) = fill(site, "red"), fill(site, "blue")
        others = tenant_contents(site.root, "blue")
        tenants.share_topic(site.root, "red", "orders", "blue", "theirs")
        assert all(tenant_contents(site.root, "red").by_kind().values())

        delete_tenant(site.root, "red")
        assert tenant_contents(site.root, "blue") == others
        tenants.create_tenant(site.root, "red")
        assert not any(tenant_contents(site.root, "red").by_kind().values())
        producer.commit_transaction(60)
        for each in (*red, *blue):
            each.close()


@pytest.mark.slow
def test_tenants_survive_backup_and_restore(tmp_path: Path) -> None:
    data, backup, restored = (str(tmp_path / name) for name in ("data", "backup", "restored"))
    with tenant_broker(Path(data)) as site:
        Admin(site.connection("red/admin")).create_topic("orders", 1, 1, {})
        tenants.share_topic(site.root, "red", "orders", "blue", "theirs")
        tenants.alter_tenant(site.root, "red", {"max.partitions": "7"})
        before = [each.tenant for each in tenants.list_tenants(site.root)]
    assert run(["backup", backup, "--data-dir", data]) == Exit.OK
    assert run(["restore", backup, "--data-dir", restored]) == Exit.OK
    with tenant_broker(Path(restored), names=()) as site:
        assert [each.tenant for each in tenants.list_tenants(site.root)] == before
        assert [each.name for each in Admin(site.connection("blue/admin")).topics()] == ["theirs"]
