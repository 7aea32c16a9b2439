"""Access control entries as plain values, with a broker that keeps them; with Apache Kafka: `test_against_kafka.py`."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from moldau.client.admin import acls
from moldau.client.config import Connection
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.security.acl import AclBinding, AclFilter, AclOperation, AclPermissionType, AclResourceType, PatternType
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.authorized_broker import SETTINGS

ENTRY = AclBinding(
    AclResourceType.TOPIC,
    name="t",
    pattern=PatternType.LITERAL,
    principal="User:a",
    host="*",
    operation=AclOperation.READ,
    permission=AclPermissionType.ALLOW,
)


@pytest.fixture(scope="module")
def connection(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Connection]:
    settings = {**SETTINGS, "super.users": "User:root;User:ANONYMOUS"}
    with InProcessBroker(tmp_path_factory.mktemp("acls"), settings) as broker:
        yield Connection.build(f"127.0.0.1:{broker.port}", "")


def test_acls_are_created_filtered_and_deleted(connection: Connection) -> None:
    denied = ENTRY._replace(operation=AclOperation.WRITE, permission=AclPermissionType.DENY)
    acls.create_acls(connection, [ENTRY, denied])
    assert acls.acls(connection) == [ENTRY, denied]
    assert acls.acls(connection, AclFilter(permission=AclPermissionType.DENY)) == [denied]
    assert acls.delete_acls(connection, [AclFilter(*denied)]) == 1
    assert acls.acls(connection) == [ENTRY]


def test_a_rejected_acl_raises_its_error(connection: Connection) -> None:
    with pytest.raises(KafkaError) as refused:
        acls.create_acls(connection, [ENTRY._replace(principal="a")])
    assert refused.value.code is ErrorCode.INVALID_REQUEST


def test_authorizer_settings_include_super_users_and_the_default_rule(connection: Connection) -> None:
    told = acls.authorizer_settings(connection)
    assert told == acls.AuthorizerSettings(frozenset({"User:root", "User:ANONYMOUS"}), True)
    authorizer = told.authorizer([ENTRY])
    assert authorizer.allows("User:root", "h", AclOperation.WRITE, AclResourceType.TOPIC, "t")
    assert not authorizer.allows("User:b", "h", AclOperation.WRITE, AclResourceType.TOPIC, "t")
    assert authorizer.allows("User:b", "h", AclOperation.WRITE, AclResourceType.TOPIC, "other")
