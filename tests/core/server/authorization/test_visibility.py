"""Who sees which names."""

from __future__ import annotations

from moldau.core.server.authorization.visibility import NameVisibility
from moldau.security.acl import (
    CLUSTER_NAME,
    AclBinding,
    AclOperation,
    AclPermissionType,
    AclResourceType,
    Authorizer,
    PatternType,
)


def test_visibility_follows_from_access_to_the_resource_or_the_cluster() -> None:
    def entry(user: str, kind: AclResourceType, name: str, operation: AclOperation) -> AclBinding:
        return AclBinding(
            resource=kind,
            name=name,
            pattern=PatternType.LITERAL,
            principal=f"User:{user}",
            host="*",
            operation=operation,
            permission=AclPermissionType.ALLOW,
        )

    authorizer = Authorizer(
        [
            entry("reader", AclResourceType.TOPIC, "t", AclOperation.READ),
            entry("watcher", AclResourceType.CLUSTER, CLUSTER_NAME, AclOperation.DESCRIBE),
            entry("tuner", AclResourceType.CLUSTER, CLUSTER_NAME, AclOperation.ALTER_CONFIGS),
            entry("maker", AclResourceType.CLUSTER, CLUSTER_NAME, AclOperation.CREATE),
        ]
    )
    seen = {
        user: [
            NameVisibility(authorizer, f"User:{user}", "h").sees(AclResourceType.TOPIC, name) for name in ("t", "other")
        ]
        for user in ("reader", "watcher", "tuner", "maker")
    }
    assert seen == {
        "reader": [True, False],
        "watcher": [True, True],
        "tuner": [True, True],
        "maker": [False, False],
    }
