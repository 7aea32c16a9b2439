"""AlterConfigs v0-2: replaces all settings of a resource; omitted ones revert to their defaults. v2: flexible.

Responds once the change is committed. Loggers are not supported, as in Kafka. Deviations: those of
IncrementalAlterConfigs; every entry of a duplicate resource is rejected (Kafka never responds to such a request).
"""

from __future__ import annotations

from moldau.core.base.pending import Pending
from moldau.core.metadata.altering import Alteration, Change, Op, Outcome
from moldau.core.protocol.messages.alter_configs import (
    AlterConfigsRequest,
    AlterConfigsResourceResponse,
    AlterConfigsResponse,
)
from moldau.core.server.context import Context
from moldau.core.server.handlers._config_shared import alter, answered
from moldau.core.server.registry import handles


@handles(AlterConfigsRequest)
def alter_configs(ctx: Context, request: AlterConfigsRequest, version: int) -> Pending[AlterConfigsResponse]:
    wanted = [
        Alteration(
            resource.resource_type,
            resource.resource_name,
            [Change(config.name, Op.SET, config.value) for config in resource.configs],
            whole=True,
        )
        for resource in request.resources
    ]
    answer: Pending[AlterConfigsResponse] = Pending()

    def decided(outcomes: list[Outcome]) -> None:
        results = [AlterConfigsResourceResponse(*answered(*pair)) for pair in zip(wanted, outcomes, strict=True)]
        answer.complete(AlterConfigsResponse(responses=results))

    alter(ctx, request, wanted, version).then(decided)
    return answer
