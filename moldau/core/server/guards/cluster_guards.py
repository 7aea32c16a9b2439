"""ACL guards for the cluster, config and producer id APIs."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from moldau.core.base.errors import ErrorCode, KafkaError, Refusal
from moldau.core.coordinators.pending_results import map_pending
from moldau.core.metadata.configs.config_alteration import AlterConfigOp
from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.messages.alter_replica_log_dirs import AlterReplicaLogDirsRequest
from moldau.core.protocol.messages.create_acls import AclCreationResult, CreateAclsRequest, CreateAclsResponse
from moldau.core.protocol.messages.delete_acls import DeleteAclsFilterResult, DeleteAclsRequest, DeleteAclsResponse
from moldau.core.protocol.messages.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from moldau.core.protocol.messages.describe_configs import (
    DECLARATION_CONFIGS,
    ORIGINS_CONFIG,
    VIEW_CONFIG,
    DescribeConfigsRequest,
)
from moldau.core.protocol.messages.describe_log_dirs import DescribeLogDirsRequest, DescribeLogDirsResponse
from moldau.core.protocol.messages.elect_leaders import ElectLeadersRequest
from moldau.core.protocol.messages.incremental_alter_configs import IncrementalAlterConfigsRequest
from moldau.core.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from moldau.core.protocol.messages.list_config_resources import ConfigResource, ListConfigResourcesResponse
from moldau.core.protocol.mirrors import FORCED_EPOCH, MIRROR, MIRROR_RESOURCE, SUBJECT_NAMES
from moldau.core.protocol.schema import schema_of
from moldau.core.server.authorization.access_check import DENIED, AccessCheck, Guard
from moldau.core.server.dispatch.api_registry import Handler
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.alter_replica_log_dirs import answer_all
from moldau.core.server.handlers.elect_leaders import election_response
from moldau.security.acl import CLUSTER_NAME, AclOperation, AclResourceType
from moldau.security.tenants.settings import ID, TENANT_RESOURCE
from moldau.security.tenants.tenant import Tenant

CLUSTER_DENIED = ErrorCode.CLUSTER_AUTHORIZATION_FAILED
CLUSTER_DENIED_TEXT = "Cluster authorization failed."


def cluster(operation: AclOperation) -> Guard:
    """Return a guard that requires `operation` on the cluster.

    Use it only for APIs whose response has a top-level error code.
    """

    def guard(handler: Handler, ctx: RequestContext, request: Any, version: int) -> Any:
        AccessCheck(ctx).require_cluster(operation)
        return handler(ctx, request, version)

    return guard


def real_cluster(operation: AclOperation) -> Guard:
    """Return a guard that requires `operation` on the cluster and rejects all users of tenants."""

    def guard(handler: Handler, ctx: RequestContext, request: Any, version: int) -> Any:
        if not may_on_real_cluster(ctx, operation):
            raise KafkaError(CLUSTER_DENIED)
        return handler(ctx, request, version)

    return guard


def list_config_resources(handler: Handler, ctx: RequestContext, request: Any, version: int) -> Any:
    """Require DESCRIBE_CONFIGS on the cluster, except when a user asks for its own tenant's name."""
    tenant = ctx.tenant
    if tenant is not None and request.resource_types == [TENANT_RESOURCE]:
        return ListConfigResourcesResponse(config_resources=[ConfigResource(tenant.name, TENANT_RESOURCE)])
    AccessCheck(ctx).require_cluster(AclOperation.DESCRIBE_CONFIGS)
    return handler(ctx, request, version)


def may_on_real_cluster(ctx: RequestContext, operation: AclOperation) -> bool:
    """Return whether the client has `operation` on the cluster and does not belong to a tenant."""
    return AccessCheck(ctx).cluster(operation) and ctx.tenant is None


def may_alter_users(ctx: RequestContext, users: Iterable[str]) -> bool:
    """Return whether the client may change these users, which requires ALTER on the cluster.

    A tenant may change only its own users. An empty name is left for the handler to reject.
    """
    tenant = ctx.tenant
    inside = tenant is None or all(tenant.own_user(name) is not None for name in users if name)
    return AccessCheck(ctx).cluster(AclOperation.ALTER) and inside


def create_acls(handler: Handler, ctx: RequestContext, request: CreateAclsRequest, version: int) -> Any:
    """Require ALTER on the cluster. A tenant may create ACLs only for its own users."""
    if may_alter_users(ctx, (creation.principal.partition(":")[2] for creation in request.creations)):
        return handler(ctx, request, version)
    return CreateAclsResponse(
        results=[AclCreationResult(CLUSTER_DENIED, CLUSTER_DENIED_TEXT) for _ in request.creations]
    )


def delete_acls(handler: Handler, ctx: RequestContext, request: DeleteAclsRequest, version: int) -> Any:
    """Require ALTER on the cluster."""
    if AccessCheck(ctx).cluster(AclOperation.ALTER):
        return handler(ctx, request, version)
    return DeleteAclsResponse(
        filter_results=[DeleteAclsFilterResult(CLUSTER_DENIED, CLUSTER_DENIED_TEXT) for _ in request.filters]
    )


def describe_cluster(handler: Handler, ctx: RequestContext, request: DescribeClusterRequest, version: int) -> Any:
    """Allow every client, and add the client's authorized operations to the response."""
    answer: DescribeClusterResponse = handler(ctx, request, version)
    if request.include_cluster_authorized_operations and not answer.error_code:
        answer.cluster_authorized_operations = AccessCheck(ctx).cluster_operations()
    return answer


def describe_controllers(handler: Handler, ctx: RequestContext, request: DescribeClusterRequest, version: int) -> Any:
    """Require ALTER on the cluster to list the controllers, and reject users of tenants."""
    if not may_on_real_cluster(ctx, AclOperation.ALTER):
        raise KafkaError(CLUSTER_DENIED)
    return describe_cluster(handler, ctx, request, version)


def describe_log_dirs(handler: Handler, ctx: RequestContext, request: DescribeLogDirsRequest, version: int) -> Any:
    """Require DESCRIBE on the cluster. In versions without an error field, a denial is an empty response."""
    if AccessCheck(ctx).cluster(AclOperation.DESCRIBE):
        return handler(ctx, request, version)
    return DescribeLogDirsResponse(error_code=CLUSTER_DENIED)


def alter_replica_log_dirs(
    handler: Handler, ctx: RequestContext, request: AlterReplicaLogDirsRequest, version: int
) -> Any:
    """Require ALTER on the cluster, and reject users of tenants. A denial is reported for each partition."""
    if may_on_real_cluster(ctx, AclOperation.ALTER):
        return handler(ctx, request, version)
    return answer_all(request, CLUSTER_DENIED)


def elect_leaders(handler: Handler, ctx: RequestContext, request: ElectLeadersRequest, version: int) -> Any:
    """Require ALTER on the cluster, and reject users of tenants."""
    if may_on_real_cluster(ctx, AclOperation.ALTER):
        return handler(ctx, request, version)
    return election_response(request, version, Refusal(CLUSTER_DENIED, None))


def configs(operation: AclOperation) -> Guard:
    """Return a guard that requires `operation` for each resource of a config request.

    Topics and groups are checked by name. All other resources need the permission on the cluster, and a tenant may only
    describe them.
    """

    def guard(handler: Handler, ctx: RequestContext, request: Any, version: int) -> Any:
        ask = AccessCheck(ctx)
        kept: list[Any] = []
        refused: list[Any] = []
        for resource in request.resources:
            kind = _resource_of(resource.resource_type)
            name = CLUSTER_NAME if kind == AclResourceType.CLUSTER else resource.resource_name
            if _asks_for_own_id(ctx.tenant, request, resource):
                kept.append(resource)
                continue
            if _is_subject_report(request, resource):
                is_node = ctx.tenant is None and ask.may(AclOperation.CLUSTER_ACTION, kind, name)
                (kept if is_node else refused).append(resource)
                continue
            lesser = _lesser_right(request, resource) if kind == AclResourceType.TOPIC else None
            allowed = (lesser is not None and ask.topic(lesser, name)) or ask.may(operation, kind, name)
            allowed = allowed or _is_declared_by_node(ctx, ask, request, resource)
            if allowed and kind == AclResourceType.CLUSTER:
                allowed = _open_to(ctx.tenant, operation, resource)
            if allowed and resource.resource_type == MIRROR_RESOURCE and operation == AclOperation.ALTER_CONFIGS:
                # Changing a mirror also needs ALTER, because a mirror creates ACLs.
                allowed = ask.may(AclOperation.ALTER, kind, name)
            (kept if allowed else refused).append(resource)
        if not refused:
            return handler(ctx, request, version)
        request.resources = kept
        response = APIS[schema_of(type(request)).key].response
        # The first array of the response has a row for each resource.
        field = next(field for field in schema_of(response).fields if field.item is not None)
        assert field.item is not None
        row = field.item.struct
        assert row is not None
        rows = []
        for resource in refused:
            code = DENIED[_resource_of(resource.resource_type)]
            rows.append(row(code, _TEXTS[code], resource.resource_type, resource.resource_name))

        def add(answer: Any) -> Any:
            setattr(answer, field.name, getattr(answer, field.name) + rows)
            return answer

        return map_pending(handler(ctx, request, version), add) if kept else add(response())

    return guard


def _asks_for_own_id(tenant: Tenant | None, request: Any, resource: Any) -> bool:
    """Return whether a config request only reads the id of the user's tenant, which Metadata shows as the cluster id.

    Clients ask this at each login to find their tenant, and must not appear in the audit log as denied.
    """
    if tenant is None or not isinstance(request, DescribeConfigsRequest):
        return False
    is_own_tenant = resource.resource_type == TENANT_RESOURCE and resource.resource_name == tenant.name
    return bool(is_own_tenant and resource.configuration_keys == [ID])


def _is_declared_by_node(ctx: RequestContext, ask: AccessCheck, request: Any, resource: Any) -> bool:
    """Return whether a node adds origins to a dead-letter topic, which it may write without a right on the topic."""
    if ctx.tenant is not None or not isinstance(request, IncrementalAlterConfigsRequest):
        return False
    changes = [(config.name, config.config_operation) for config in resource.configs]
    name = resource.resource_name
    return (
        resource.resource_type == ResourceType.TOPIC
        and changes == [(ORIGINS_CONFIG, AlterConfigOp.APPEND)]
        and name in ctx.image.topics_by_name
        and ctx.config_view.log_config(ctx.image, name).takes_dead_letters
        and ask.cluster(AclOperation.CLUSTER_ACTION)
    )


def _is_subject_report(request: Any, resource: Any) -> bool:
    """Return whether a config request only reports the subjects that a broker has selected for a mirror."""
    is_of_mirror = isinstance(request, IncrementalAlterConfigsRequest) and resource.resource_type == MIRROR_RESOURCE
    return is_of_mirror and [config.name for config in resource.configs] == [SUBJECT_NAMES]


def _lesser_right(request: Any, resource: Any) -> AclOperation | None:
    """Return a weaker topic permission that is enough for this config request, or None if there is none.

    Stream programs and queries often have only READ or WRITE on a topic. DESCRIBE is therefore enough to learn whether
    the topic is mirrored, was promoted by force, is a SQL view, is derived from other topics, or is compacted. WRITE is
    enough to store the declaration of a view. It is also enough to add origins, but not to remove them, because that
    would lift masks.
    """
    if isinstance(request, DescribeConfigsRequest):
        open_keys = [MIRROR], [FORCED_EPOCH], [VIEW_CONFIG], [VIEW_CONFIG, "cleanup.policy"], [*DECLARATION_CONFIGS]
        return AclOperation.DESCRIBE if resource.configuration_keys in open_keys else None
    # AlterConfigs is excluded, because it also deletes the configs that it does not name.
    if not isinstance(request, IncrementalAlterConfigsRequest) or len(resource.configs) != 1:
        return None
    (change,) = resource.configs
    adds_origins = change.name == ORIGINS_CONFIG and change.config_operation == AlterConfigOp.APPEND
    return AclOperation.WRITE if adds_origins or change.name == VIEW_CONFIG else None


def _open_to(tenant: Tenant | None, operation: AclOperation, resource: Any) -> bool:
    """Return whether a tenant may access a config resource, such as a broker, that is not a topic or a group.

    A tenant may only describe such resources, and may not describe mirrors or other tenants.
    """
    if tenant is None:
        return True
    if resource.resource_type == MIRROR_RESOURCE:
        return False
    return operation == AclOperation.DESCRIBE_CONFIGS and (
        resource.resource_type != TENANT_RESOURCE or resource.resource_name == tenant.name
    )


_TEXTS = {
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: "Topic authorization failed.",
    ErrorCode.GROUP_AUTHORIZATION_FAILED: "Group authorization failed.",
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED: CLUSTER_DENIED_TEXT,
}


def _resource_of(kind: int) -> AclResourceType:
    """Return the ACL resource type that protects a config resource type."""
    if kind == ResourceType.TOPIC:
        return AclResourceType.TOPIC
    return AclResourceType.GROUP if kind == ResourceType.GROUP else AclResourceType.CLUSTER


def init_producer_id(handler: Handler, ctx: RequestContext, request: InitProducerIdRequest, version: int) -> Any:
    """Require WRITE on the transactional id, and also TWO_PHASE_COMMIT if the producer asks for that.

    A producer without a transactional id needs IDEMPOTENT_WRITE on the cluster, or WRITE on any topic (KIP-679).
    """
    ask = AccessCheck(ctx)
    name = request.transactional_id
    if name is not None:
        if not ask.may(AclOperation.WRITE, AclResourceType.TRANSACTIONAL_ID, name):
            return _no_producer(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
        if request.enable2_pc and not ask.may(AclOperation.TWO_PHASE_COMMIT, AclResourceType.TRANSACTIONAL_ID, name):
            return _no_producer(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    elif not ask.cluster(AclOperation.IDEMPOTENT_WRITE) and not ask.any_topic(AclOperation.WRITE):
        return _no_producer(CLUSTER_DENIED)
    return handler(ctx, request, version)


def _no_producer(code: ErrorCode) -> InitProducerIdResponse:
    return InitProducerIdResponse(error_code=code, producer_epoch=-1)
