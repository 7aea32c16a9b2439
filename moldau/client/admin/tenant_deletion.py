"""`moldau tenant delete` suspends the tenant, aborts its open transactions, and deletes everything that it has.

- It deletes transactional ids, groups, offsets, topics, shares, users, delegation tokens, quotas, group settings, the
  tenant's ACLs, and other principals' ACLs on its names. A later tenant with the same name inherits none of these, and
  has another cluster id. Schemas and the lines of the audit log stay.
- `--keep-data` keeps topics, groups and transactional ids under their full names, without ACLs.
- After an interruption, the tenant stays in the state `deleting`. Run the command again, or `resume` the tenant with
  what is left.
- Deleting works while a broker is down, if the coordinators' partitions have leaders. When that broker returns, it
  keeps its copies of the topics in directories that end in `-stray`, and logs their names. Remove them by hand.

Implementation:
List what a tenant has, and delete the tenant with all of it.

    suspend, and mark as deleting   the brokers then abort its transactions, and delete its groups and transactional ids
    delete its topics               which ends their shares, and deletes other groups' offsets in them
    delete the tenant               the controller removes users, tokens, ACLs, quotas and group configs with it

Every step can be repeated, and the tenant's name stays reserved until the last.
"""

from __future__ import annotations

import time
from dataclasses import dataclass, fields

from moldau.client.admin import acls, quotas, tenants, users
from moldau.client.admin.configs import GROUP_RESOURCE, TOPIC_RESOURCE, alter_configs
from moldau.client.admin.propagation import POLL_S
from moldau.client.config import Connection
from moldau.client.errors import raise_for_error
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode, KafkaError, some_of
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse, DeleteTopicState
from moldau.core.protocol.messages.list_config_resources import ListConfigResourcesRequest, ListConfigResourcesResponse
from moldau.security import acl_text
from moldau.security.tenants.ownership import is_tenants_acl
from moldau.security.tenants.settings import DELETING, ID, KEEP_DATA, SUSPENDED, TENANT_RESOURCE
from moldau.security.tenants.tenant import Tenant

TOPICS_AT_ONCE = 100
PURGE_PAUSE_S = 3.0  # the longest pause of a broker between its searches
_GONE = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID)


@dataclass(frozen=True, slots=True)
class TenantContents:
    """What is deleted with a tenant, by stored name."""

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
        kept = ("topics", "groups", "transactional_ids", "group_configs") if keep_data else ()
        return {field.name: [] if field.name in kept else getattr(self, field.name) for field in fields(self)}


def tenant_contents(connection: Connection, name: str) -> TenantContents:
    """Raises NotFound."""
    tenant = tenants.describe_tenant(connection, name).tenant
    with BrokerPool(connection) as brokers:
        topics, configured = _resources(brokers, tenant, TOPIC_RESOURCE), _resources(brokers, tenant, GROUP_RESOURCE)
    return TenantContents(
        topics=topics,
        groups=tenants.groups_of(connection, name),
        transactional_ids=tenants.transactional_ids_of(connection, name),
        users=[each.name for each in users.users(connection) if tenant.own_user(each.name) is not None],
        delegation_tokens=_tokens(connection, tenant),
        acls=sorted(acl_text.format_acl(each) for each in acls.acls(connection) if is_tenants_acl(tenant, each)),
        quotas=sorted(
            f"{each.key} of {user}"
            for each in quotas.quotas(connection)
            if tenant.own_user(user := each.entity.get("user") or "") is not None
        ),
        group_configs=configured,
        shares=[
            f"{topic} with {each.name} as {alias}"
            for each in tenants.list_tenants(connection)
            for alias, topic in each.tenant.shares.items()
            if each.name == name or topic.startswith(tenant.prefix)
        ],
    )


def _resources(brokers: BrokerPool, tenant: Tenant, kind: int) -> list[str]:
    """Unlike Metadata, this also lists the topics that the caller may not describe."""
    response = brokers.any.ask(ListConfigResourcesRequest([kind]), ListConfigResourcesResponse)
    raise_for_error(response.error_code)
    return [each.resource_name for each in response.config_resources if each.resource_name.startswith(tenant.prefix)]


def _tokens(connection: Connection, tenant: Tenant) -> list[str]:
    try:
        found = users.tokens(connection)
    except KafkaError as error:
        if error.code in (ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED, ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED):
            return []  # they cannot be listed over this connection; the controller deletes them anyway
        raise
    return sorted(each.id for each in found if any(map(tenant.own_user, (each.owner, each.requester, *each.renewers))))


def delete_tenant(connection: Connection, name: str, *, keep_data: bool = False) -> None:
    """Delete a tenant and everything in it. After a failure, call it again. Raises NotFound.

    `keep_data`: its topics, groups and transactional ids stay, under their stored names and without ACLs.
    """
    if keep_data:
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
                # The controller has removed one batch, or knows a topic that this broker does not know yet.
                if error.code == ErrorCode.THROTTLING_QUOTA_EXCEEDED:
                    deadline = time.monotonic() + connection.timeout_s
                elif error.code != ErrorCode.POLICY_VIOLATION or time.monotonic() > deadline:
                    raise
            time.sleep(POLL_S)
        tenants.await_brokers(brokers, name, [ID], lambda found: not found, connection.timeout_s)


def _await_coordinators(connection: Connection, name: str) -> None:
    """Wait for as long as the brokers make progress."""
    fewest, deadline = None, 0.0
    while left := [*tenants.transactional_ids_of(connection, name), *tenants.groups_of(connection, name)]:
        if fewest is None or len(left) < fewest:
            fewest, deadline = len(left), time.monotonic() + connection.timeout_s + PURGE_PAUSE_S
        elif time.monotonic() > deadline:
            text = f"these groups or transactional ids are still in use, or cannot be written: {some_of(left)}"
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, text)
        time.sleep(2 * POLL_S)


def _delete_topics(brokers: BrokerPool, names: list[str], timeout_s: float) -> bool:
    """Whether any was deleted. Topics that the mutation quota holds back are left for the next call."""
    deleted = False
    for at in range(0, len(names), TOPICS_AT_ONCE):
        doomed = [DeleteTopicState(name=name) for name in names[at : at + TOPICS_AT_ONCE]]
        request = DeleteTopicsRequest(topics=doomed, timeout_ms=int(timeout_s * 1000))
        for each in brokers.any.ask(request, DeleteTopicsResponse).responses:
            deleted |= not each.error_code
            if each.error_code not in (*_GONE, ErrorCode.THROTTLING_QUOTA_EXCEEDED):
                raise_for_error(each.error_code, each.error_message, resource=f"topic {each.name}")
    return deleted
