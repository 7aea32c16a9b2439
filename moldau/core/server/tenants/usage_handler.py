"""Responds to another broker's request for the tenants' usage. The module `exchange` describes the protocol."""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResponse,
    DescribeConfigsResult,
)
from moldau.core.server.authorization.access_check import AccessCheck
from moldau.core.server.dispatch.api_registry import DispatchTable
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.tenant_limits.exchange import USAGE_RESOURCE, UsageExchange
from moldau.security.acl import AclOperation

DESCRIBE_CONFIGS = 32
DENIED = "Reading the usage of tenants needs ClusterAction on the cluster."


def install_usage_handler(table: DispatchTable, exchange: UsageExchange) -> None:
    """Wrap the DescribeConfigs handler so that it also serves usage reports to other brokers.

    Call this after the handlers were wrapped for authorization and auditing, so that usage requests bypass both
    wrappers. Like replication requests, they need only CLUSTER_ACTION and are not audited.
    """
    describe = table.handler(DESCRIBE_CONFIGS)

    def handle(ctx: RequestContext, request: DescribeConfigsRequest, version: int) -> Any:
        """Serve another broker's request for tenant usage, or else handle DescribeConfigs as usual."""
        asked = request.resources
        if len(asked) != 1 or asked[0].resource_type != USAGE_RESOURCE or ctx.tenant is not None:
            return describe(ctx, request, version)
        if AccessCheck(ctx).cluster(AclOperation.CLUSTER_ACTION):
            return exchange.report(asked[0].resource_name)
        code = ErrorCode.CLUSTER_AUTHORIZATION_FAILED
        return DescribeConfigsResponse(
            results=[DescribeConfigsResult(code, DENIED, USAGE_RESOURCE, asked[0].resource_name)]
        )

    table.set_handler(DESCRIBE_CONFIGS, handle)
