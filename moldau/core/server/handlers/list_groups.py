"""ListGroups v0-5: lists the groups that this broker coordinates.

v3: flexible. v4: filter by state. v5: filter by type.

Filters are case-insensitive. Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.pending import Pending
from moldau.core.coordinators.group import requests
from moldau.core.protocol.messages.list_groups import ListedGroup, ListGroupsRequest, ListGroupsResponse
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.coordinators import to_response


@handles(ListGroupsRequest)
def list_groups(
    ctx: RequestContext, request: ListGroupsRequest, version: int
) -> ListGroupsResponse | Pending[ListGroupsResponse]:
    states = {state.strip().lower() for state in request.states_filter}
    types = {name.lower() for name in request.types_filter}

    def accepted(groups: list[requests.GroupOverview]) -> ListGroupsResponse:
        listed = [
            ListedGroup(group.group_id, group.protocol_type, group.state.value, group.type)
            for group in groups
            if (not states or group.state.value.lower() in states) and (not types or group.type in types)
        ]
        return ListGroupsResponse(groups=listed)

    return to_response(ctx.groups.list_groups(), accepted, lambda error: ListGroupsResponse(error_code=error))
