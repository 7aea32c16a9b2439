"""Two teams move from one Apache Kafka into two tenants of a cluster with three nodes, one after the other."""

from contextlib import closing

import pytest
from confluent_kafka import TopicPartition

from moldau.client.admin.acls import acls, create_acls
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.tenants import create_tenant
from moldau.client.config import Connection
from moldau.security.acl_text import parse
from moldau.serialization.wire_format import prefix
from tests.support import requirements
from tests.support.brokers.cluster import Cluster
from tests.support.cli.commands import Commands
from tests.support.mirrors import promote_mirror, schema_record, start_mirror, stored_schemas, wait_until_caught_up
from tests.support.peer import SMALL_INTERNAL_TOPICS, ApacheKafka
from tests.support.security.authorized_broker import STANDARD_AUTHORIZER
from tests.support.waiting import TIMEOUT_S

pytestmark = [pytest.mark.external, pytest.mark.timeout(600)]

SETTINGS = {"authorizer.class.name": STANDARD_AUTHORIZER, "super.users": "User:ANONYMOUS"}
TEAMS = ("red", "blue")


def write_order(connection, team, subject, schema_id):
    """Register a schema, and write a record that uses it."""
    producer = connection.producer({})
    key, value = schema_record(subject, schema_id)
    producer.produce("_schemas", value, key)
    assert producer.flush(TIMEOUT_S) == 0
    producer.produce(f"{team}-orders", prefix(schema_id) + b"x", partition=schema_id % 3)
    assert producer.flush(TIMEOUT_S) == 0


def test_neither_team_gets_anything_of_the_other(tmp_path, capsys):
    requirements.need_peer()
    with (
        ApacheKafka(tmp_path / "old", SETTINGS | SMALL_INTERNAL_TOPICS) as kafka,
        Cluster(tmp_path / "new", SETTINGS | {"default.replication.factor": "3"}) as cluster,
    ):
        old = Connection.build(kafka.bootstrap, "", timeout_s=TIMEOUT_S)
        new = Connection.build(cluster.bootstrap, "", timeout_s=TIMEOUT_S)
        Admin(old).create_unless_exists("_schemas", 1, 1, {"cleanup.policy": "compact"})
        for schema_id, team in enumerate(TEAMS, 1):
            Admin(old).create_unless_exists(f"{team}-orders", partitions=3, replication_factor=1, configs={})
            write_order(old, team, f"{team}-orders-value", schema_id)
            write_order(old, team, f"com.{team}.Order", schema_id + 10)
            with closing(old.consumer({"group.id": f"{team}-billing"})) as consumer:
                consumer.commit(offsets=[TopicPartition(f"{team}-orders", schema_id, 1)], asynchronous=False)
            create_acls(
                old, parse(f"allow User:{team} read on topic {team}-orders\nallow User:* read on group {team}-billing")
            )
            create_acls(old, parse(f"allow User:{team} read on topic prefixed com."))
            create_tenant(new, team)
        start_mirror(
            new, kafka.bootstrap, {"tenant": "red", "topics": "red-.*", "schemas.subjects": "com.red.*"}, name="red"
        )
        start_mirror(
            new, kafka.bootstrap, {"tenant": "blue", "topics": "blue-.*", "schemas.subjects": ".*"}, name="blue"
        )
        at_new = Commands(cluster.bootstrap, capsys)
        wait_until_caught_up(new, name="blue")
        assert "com.red.Order" in stored_schemas(cluster.bootstrap, "blue")
        at_new("mirror alter blue --set schemas.subjects=com.blue.*")
        promote_mirror(new, name="red")

        leader = cluster.leader("blue._schemas")
        leader.stop()
        write_order(old, "blue", "com.blue.Late", 20)
        at_new("mirror promote blue --topics blue-orders --yes --quiet-time 0 --timeout 60")
        assert "com.blue.Late" in stored_schemas(cluster.bootstrap, "blue")
        promote_mirror(new, name="blue")

        groups = str(at_new.json("group list"))
        for team, other in (TEAMS, reversed(TEAMS)):
            keys = stored_schemas(cluster.bootstrap, team)
            assert (f"{team}-orders-value" in keys, f"com.{team}.Order" in keys, other in keys) == (True, True, False)
            assert (f"{team}.{team}-billing" in groups, f"{team}.{other}" in groups) == (True, False)
        assert {acl.name for acl in acls(new)} == {
            f"{team}.{team}-{name}" for team in TEAMS for name in ("orders", "billing")
        } | {"red.com.red.Order", "blue.com.blue.Order", "blue.com.blue.Late"}
