"""Every API that is served has a guard, and what had none would not be served."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.config.broker_config import STANDARD_AUTHORIZER, BrokerConfig
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.api_spec import ListenerKind
from moldau.core.protocol.messages import describe_acls
from moldau.core.protocol.messages.describe_cluster import DescribeClusterRequest
from moldau.core.server.dispatch.api_registry import DispatchTable
from moldau.core.server.guards.installation import GUARDS, create_authorizer, install_guards
from moldau.security.acl import (
    CLUSTER_NAME,
    AclBinding,
    AclOperation,
    AclPermissionType,
    AclResourceType,
    Authorizer,
    PatternType,
)
from tests.support.brokers.in_process import InProcessBroker
from tests.support.metadata.handler_context import context, started
from tests.support.security.authorized_broker import ME, SETTINGS, STRANGER, allow
from tests.support.wire.connection import Wire


def test_every_api_has_a_guard() -> None:
    assert {*DispatchTable().apis, *DispatchTable(ListenerKind.CONTROLLER).apis} - set(GUARDS) == set()


@pytest.mark.parametrize("key", [1, 52, 53, 54, 56, 58, 59, 62, 63, 67, 70, 73, 82], ids=lambda key: APIS[key].name)
def test_requests_between_nodes_need_cluster_action(key: int) -> None:
    """No other right on the cluster will do."""
    table = DispatchTable(ListenerKind.CONTROLLER)
    asked = []
    table.set_handler(key, lambda ctx, _request, _version: asked.append(ctx.principal) or APIS[key].response())
    install_guards(table)
    ctx = context(started())
    ctx.services.authorizer = Authorizer(
        AclBinding(
            AclResourceType.CLUSTER,
            CLUSTER_NAME,
            PatternType.LITERAL,
            principal=user,
            host="*",
            operation=operation,
            permission=permission,
        )
        for user, operation, permission in (
            ("User:node", AclOperation.CLUSTER_ACTION, AclPermissionType.ALLOW),
            ("User:admin", AclOperation.ALL, AclPermissionType.ALLOW),
            ("User:admin", AclOperation.CLUSTER_ACTION, AclPermissionType.DENY),
        )
    )
    ctx.principal = "User:admin"
    with pytest.raises(KafkaError) as refused:
        table.handler(key)(ctx, APIS[key].request(), 0)
    assert refused.value.code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED
    ctx.principal = "User:node"
    table.handler(key)(ctx, APIS[key].request(), 0)
    assert asked == ["User:node"]


def test_an_api_without_a_guard_is_not_served(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(GUARDS, 3)
    table = DispatchTable()
    served = set(table.apis)
    install_guards(table)
    assert set(table.apis) == served - {3}
    assert table.resolve(3, 12) is None


def test_controllers_are_named_to_administrators_only() -> None:
    """Brokers are named to everybody, as in Kafka."""
    table = DispatchTable(ListenerKind.CONTROLLER)
    install_guards(table)
    ctx = context(started())
    entry = (
        AclResourceType.CLUSTER,
        CLUSTER_NAME,
        PatternType.LITERAL,
        "User:admin",
        "*",
        AclOperation.ALTER,
        AclPermissionType.ALLOW,
    )
    ctx.services.authorizer = Authorizer([AclBinding(*entry)])
    request = DescribeClusterRequest(endpoint_type=2)
    ctx.principal = "User:alice"
    with pytest.raises(KafkaError) as refused:
        table.handler(60)(ctx, request, 1)
    assert refused.value.code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED
    ctx.principal = "User:admin"
    assert table.handler(60)(ctx, request, 1).error_code == ErrorCode.NONE


def test_no_authorizer_is_created_by_default() -> None:
    assert create_authorizer(BrokerConfig(), MetadataImage()) is None


def test_super_users_are_parted_by_semicolons() -> None:
    config = BrokerConfig(authorizer_class_name=STANDARD_AUTHORIZER, super_users="User:a; User:b,c ;")
    made = create_authorizer(config, MetadataImage())
    assert made is not None
    assert made.super_users == {"User:a", "User:b,c"}


def test_entries_survive_a_restart(tmp_path: Path) -> None:
    for visit in range(2):
        with InProcessBroker(tmp_path, SETTINGS) as started:
            with Wire(started.host, started.port) as wire:
                if visit == 0:
                    allow(wire, ME, AclResourceType.CLUSTER, "kafka-cluster", AclOperation.ALL)
            with Wire(started.host, started.port, source=STRANGER) as wire:
                listing = describe_acls.DescribeAclsRequest(1, None, 1, None, None, 1, 1)
                assert wire.call(listing, describe_acls.DescribeAclsResponse, 3).error_code == 31
