"""ListConfigResources v0-1 (KIP-1142): lists the resources that can have settings.

v0: client metrics subscriptions only. v1: a filter by resource type, where an empty filter means all types.

Topics, brokers and broker loggers are always listed. Groups and subscriptions are listed only if they have settings.
Tenants and mirrors are listed only if the filter names their types, because Kafka's clients do not know these types.
"""

from __future__ import annotations

from collections.abc import Iterator

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.protocol.messages.list_config_resources import (
    ConfigResource,
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)
from moldau.core.protocol.mirrors import MIRROR_RESOURCE
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.security.tenants.settings import TENANT_RESOURCE


@handles(ListConfigResourcesRequest)
def list_config_resources(
    ctx: RequestContext, request: ListConfigResourcesRequest, version: int
) -> ListConfigResourcesResponse:
    kinds = set(request.resource_types) if version else {int(ResourceType.CLIENT_METRICS)}
    if not kinds <= {*ResourceType, TENANT_RESOURCE, MIRROR_RESOURCE}:
        return ListConfigResourcesResponse(error_code=ErrorCode.UNSUPPORTED_VERSION)
    image = ctx.image
    resources = [
        ConfigResource(name, kind)
        for kind in sorted(ResourceType, reverse=True)  # Kafka's order
        if kind in kinds or not kinds
        for name in sorted(_names(image, kind))
    ]
    if TENANT_RESOURCE in kinds:
        resources += [ConfigResource(name, TENANT_RESOURCE) for name in sorted(image.tenants)]
    if MIRROR_RESOURCE in kinds and ctx.tenant is None:
        resources += [ConfigResource(name, MIRROR_RESOURCE) for name in sorted(_names(image, MIRROR_RESOURCE))]
    return ListConfigResourcesResponse(config_resources=resources)


def _names(image: MetadataImage, kind: int) -> Iterator[str]:
    """Yield the names of the config resources of one type."""
    if kind == ResourceType.TOPIC:
        yield from image.topics_by_name
    elif kind in (ResourceType.BROKER, ResourceType.BROKER_LOGGER):
        yield from (str(broker.id) for broker in image.live_brokers())
    else:
        yield from (name for set_on, name in image.configs if set_on == kind)
