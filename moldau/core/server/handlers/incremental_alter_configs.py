"""IncrementalAlterConfigs v0-1 (KIP-339): changes individual settings of resources. v1: flexible.

Responds once the change is committed. Logger levels (KIP-412) change at once and are not persisted.
Deviations: an unknown operation is INVALID_REQUEST for every resource type (Kafka: UNKNOWN_SERVER_ERROR, except for
brokers).
"""

from __future__ import annotations

from moldau.core.base.pending import Pending
from moldau.core.metadata.configs.config_alteration import ConfigAlteration, ConfigChange
from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterConfigsResourceResponse,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.config_changes import alter


@handles(IncrementalAlterConfigsRequest)
def incremental_alter_configs(
    ctx: RequestContext, request: IncrementalAlterConfigsRequest, version: int
) -> Pending[IncrementalAlterConfigsResponse]:
    wanted = [
        ConfigAlteration(
            resource.resource_type,
            resource.resource_name,
            [ConfigChange(config.name, config.config_operation, config.value) for config in resource.configs],
        )
        for resource in request.resources
    ]
    return alter(ctx, request, wanted, version).map(
        lambda results: IncrementalAlterConfigsResponse(
            responses=[AlterConfigsResourceResponse(*result) for result in results]
        )
    )
