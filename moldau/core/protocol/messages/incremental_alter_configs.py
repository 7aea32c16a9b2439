"""IncrementalAlterConfigs (API key 44): changes individual configs of a resource. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.messages.alter_configs import AlterConfigsResourceResponse as AlterConfigsResourceResponse
from moldau.core.protocol.schema import array, boolean, int8, int32, message, string, struct


@struct
class AlterableConfig:
    name: str = string()
    config_operation: int = int8()
    value: str | None = string(nullable="0+")


@struct
class AlterConfigsResource:
    resource_type: int = int8()
    resource_name: str = string()
    configs: list[AlterableConfig] = array(AlterableConfig)


@message("request", 44, "0-1", flexible="1+")
class IncrementalAlterConfigsRequest:
    """The configs to set, delete, append to or subtract from."""

    resources: list[AlterConfigsResource] = array(AlterConfigsResource)
    validate_only: bool = boolean()


@message("response", 44, "0-1", flexible="1+")
class IncrementalAlterConfigsResponse:
    throttle_time_ms: int = int32()
    responses: list[AlterConfigsResourceResponse] = array(AlterConfigsResourceResponse)
