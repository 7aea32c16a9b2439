"""AlterConfigs v0-2: replaces all settings of a resource; omitted ones revert to their defaults. v2: flexible.

The response is sent once the change is committed. Loggers are not supported, as in Kafka.
Deviations: the same as for IncrementalAlterConfigs. In addition, if a request names a resource twice, both entries are
rejected. Kafka never responds to such a request.
"""

from __future__ import annotations

from moldau.core.base.pending import Pending
from moldau.core.metadata.configs.config_alteration import (
    AlterConfigOp,
    ConfigAlteration,
    ConfigChange,
)
from moldau.core.protocol.messages.alter_configs import (
    AlterConfigsRequest,
    AlterConfigsResourceResponse,
    AlterConfigsResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.config_changes import alter


@handles(AlterConfigsRequest)
def alter_configs(ctx: RequestContext, request: AlterConfigsRequest, version: int) -> Pending[AlterConfigsResponse]:
    wanted = [
        ConfigAlteration(
            resource.resource_type,
            resource.resource_name,
            [ConfigChange(config.name, AlterConfigOp.SET, config.value) for config in resource.configs],
            whole=True,
        )
        for resource in request.resources
    ]
    return alter(ctx, request, wanted, version).map(
        lambda results: AlterConfigsResponse(responses=[AlterConfigsResourceResponse(*result) for result in results])
    )
