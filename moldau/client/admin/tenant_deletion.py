"""Lists a tenant's resources, and deletes the tenant together with them.

1. The tenant is suspended and marked as deleting. The brokers then abort its transactions, and delete its groups and
   transactional ids.
2. Its topics are deleted. Other tenants lose access to the topics that were shared, and lose their committed offsets
   for those topics.
3. The tenant is deleted. The controller also removes its users, tokens, ACLs, quotas and group configs, so a later
   tenant with the same name inherits none of them.

Every step can be repeated, and the tenant's name stays reserved until the last step.
"""

from __future__ import annotations

import time
from dataclasses import dataclass, fields

from moldau.client.admin import acls, quotas, tenants, users
from moldau.client.admin.configs import GROUP_RESOURCE, TOPIC_RESOURCE, alter_configs, resource_names
from moldau.client.admin.propagation import POLL_S
from moldau.client.config import Connection
from moldau.client.errors import raise_for_error
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode, KafkaError, some_of
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse, DeleteTopicState
from moldau.security import acl_text
from moldau.security.tenants.ownership import is_tenants_acl
from moldau.security.tenants.settings import DELETING, ID, KEEP_DATA, SUSPENDED, TENANT_RESOURCE
from moldau.security.tenants.tenant import Tenant

TOPICS_AT_ONCE = 100
PURGE_PAUSE_S = 3.0  # a broker looks for groups and transactional ids to delete at least this often
_GONE = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID)


@dataclass(frozen=True, slots=True)
class TenantContents:
    """The resources that are deleted with a tenant. Their names include the tenant's prefix."""

    topics: list[str]
    groups: list[str]
    transactional_ids: list[str]
    users: list[str]
    delegation_tokens: list[str]
    acls: list[str]
    quotas: list[str]
    group_configs: list[str]
    shares: list[str]

    def by_kind(self, *, keep_data: bool = False) -> dict[str, list[str]]:
        """Return the names to delete, by kind of resource.

        With `keep_data`, the lists of topics, groups, transactional ids and group configs are empty.
        """
        kept = ("topics", "groups", "transactional_ids", "group_configs") if keep_data else ()
        return {field.name: [] if field.name in kept else getattr(self, field.name) for field in fields(self)}


def tenant_contents(connection: Connection, name: str) -> TenantContents:
    """Return everything that would be deleted with a tenant. Raise NotFound if the tenant does not exist."""
    tenant = tenants.describe_tenant(connection, name).tenant
    with BrokerPool(connection) as brokers:
        topics = _resources(brokers, tenant, TOPIC_RESOURCE)
        configured = _resources(brokers, tenant, GROUP_RESOURCE)
    return TenantContents(
        topics=topics,
        groups=tenants.groups_of(connection, name),
        transactional_ids=tenants.transactional_ids_of(connection, name),
        users=[account.name for account in users.users(connection) if tenant.own_user(account.name) is not None],
        delegation_tokens=_tokens(connection, tenant),
        acls=sorted(acl_text.format_acl(acl) for acl in acls.acls(connection) if is_tenants_acl(tenant, acl)),
        quotas=sorted(
            f"{quota.key} of {user}"
            for quota in quotas.quotas(connection)
            if tenant.own_user(user := quota.entity.get("user") or "") is not None
        ),
        group_configs=configured,
        shares=[
            f"{topic} with {reader.name} as {alias}"
            for reader in tenants.list_tenants(connection)
            for alias, topic in reader.tenant.shares.items()
            if reader.name == name or topic.startswith(tenant.prefix)
        ],
    )


def _resources(brokers: BrokerPool, tenant: Tenant, kind: int) -> list[str]:
    """Return the full names of a tenant's config resources of one kind, such as its topics.

    Unlike Metadata, ListConfigResources also lists the topics that the caller may not describe.
    """
    names = resource_names(brokers.any, kind, tenants.TenantsUnsupported())
    return [name for name in names if name.startswith(tenant.prefix)]


def _tokens(connection: Connection, tenant: Tenant) -> list[str]:
    """Return the ids of the delegation tokens that a user of the tenant owns, requested or may renew."""
    try:
        tokens = users.tokens(connection)
    except KafkaError as error:
        if error.code in (ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED, ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED):
            return []  # this connection cannot list tokens, but the controller still deletes them
        raise
    return sorted(
        token.id for token in tokens if any(map(tenant.own_user, (token.owner, token.requester, *token.renewers)))
    )


def delete_tenant(connection: Connection, name: str, *, keep_data: bool = False) -> None:
    """Delete a tenant and everything in it. Raise NotFound if it does not exist.

    The call can be repeated after a failure. `keep_data` keeps the topics, groups and transactional ids, under their
    prefixed names and without ACLs.
    """
    if keep_data:
        # Do not suspend a tenant that cannot be deleted, for example because it has a mirror.
        tenants.alter_tenant(connection, name, {SUSPENDED: "true", DELETING: "true"}, validate_only=True)
        tenants.alter_tenant(connection, name, {SUSPENDED: "true"}, [DELETING])
    else:
        tenants.alter_tenant(connection, name, {SUSPENDED: "true", DELETING: "true"})
        _await_coordinators(connection, name)
    deadline = time.monotonic() + connection.timeout_s
    with BrokerPool(connection) as brokers:
        while True:
            doomed = [] if keep_data else _resources(brokers, Tenant(name=name), TOPIC_RESOURCE)
            if _delete_topics(brokers, doomed, connection.timeout_s):
                deadline = time.monotonic() + connection.timeout_s
            try:
                alter_configs(brokers.any, TENANT_RESOURCE, name, {KEEP_DATA: "true"} if keep_data else {}, [ID])
                break
            except KafkaError as error:
                # A throttling error means that the controller removed one batch of resources and has more to remove. A
                # policy violation means that the tenant still has a topic, which this broker has not seen yet.
                if error.code == ErrorCode.THROTTLING_QUOTA_EXCEEDED:
                    deadline = time.monotonic() + connection.timeout_s
                elif error.code != ErrorCode.POLICY_VIOLATION or time.monotonic() > deadline:
                    raise
            time.sleep(POLL_S)
        tenants.await_brokers(brokers, name, [ID], lambda settings: not settings, connection.timeout_s)


def _await_coordinators(connection: Connection, name: str) -> None:
    """Wait until the brokers have deleted a tenant's groups and transactional ids.

    Raise KafkaError if they stop making progress.
    """
    fewest = None
    deadline = 0.0
    while left := [*tenants.transactional_ids_of(connection, name), *tenants.groups_of(connection, name)]:
        if fewest is None or len(left) < fewest:
            fewest = len(left)
            deadline = time.monotonic() + connection.timeout_s + PURGE_PAUSE_S
        elif time.monotonic() > deadline:
            text = f"cannot delete these groups or transactional ids (still in use, or writes fail): {some_of(left)}"
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, text)
        time.sleep(2 * POLL_S)


def _delete_topics(brokers: BrokerPool, names: list[str], timeout_s: float) -> bool:
    """Delete topics in batches, and return whether any was deleted.

    Topics that the mutation quota rejects are left for the next call.
    """
    deleted = False
    for at in range(0, len(names), TOPICS_AT_ONCE):
        doomed = [DeleteTopicState(name=name) for name in names[at : at + TOPICS_AT_ONCE]]
        request = DeleteTopicsRequest(topics=doomed, timeout_ms=int(timeout_s * 1000))
        for result in brokers.any.ask(request, DeleteTopicsResponse).responses:
            deleted |= not result.error_code
            if result.error_code not in (*_GONE, ErrorCode.THROTTLING_QUOTA_EXCEEDED):
                raise_for_error(result.error_code, result.error_message, resource=f"topic {result.name}")
    return deleted
