"""ListConfigResources (API key 74): lists the resources that have configs (KIP-1142). Declarations only.

Version 0 lists only client metrics resources.
"""

from __future__ import annotations

from moldau.core.protocol.schema import array, int8, int16, int32, message, string, struct


@message("request", 74, "0-1", flexible="0+")
class ListConfigResourcesRequest:
    """The resource types; empty means all."""

    resource_types: list[int] = array(int8(), "1+")


@struct
class ConfigResource:
    resource_name: str = string()
    resource_type: int = int8("1+", default=16, ignorable=True)


@message("response", 74, "0-1", flexible="0+")
class ListConfigResourcesResponse:
    throttle_time_ms: int = int32()
    error_code: int = int16()
    config_resources: list[ConfigResource] = array(ConfigResource)
