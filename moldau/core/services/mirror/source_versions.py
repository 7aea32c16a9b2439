"""Names the API versions on which a mirror's checks depend, and reports the checks that an older source weakens."""

from __future__ import annotations

from moldau.core.protocol.messages.fetch import FetchRequest
from moldau.core.protocol.messages.list_groups import ListGroupsRequest
from moldau.core.protocol.messages.metadata import MetadataRequest
from moldau.core.protocol.messages.offset_fetch import OffsetFetchRequest
from moldau.core.protocol.mirrors import MirrorProblem
from moldau.core.services.mirror.source import MirrorSource

DIVERGING_EPOCH_SINCE = 12  # Fetch
STABLE_OFFSETS_SINCE = 7  # OffsetFetch
SEVERAL_GROUPS_SINCE = 8  # OffsetFetch
SEVERAL_KEYS_SINCE = 4  # FindCoordinator

_WEAKER_CHECKS = (
    (FetchRequest, DIVERGING_EPOCH_SINCE, "diverging logs are noticed only by their ends and the last copied record"),
    (MetadataRequest, 10, "without topic ids, a recreated topic is noticed only as a diverging log"),
    (OffsetFetchRequest, STABLE_OFFSETS_SINCE, "a promotion does not wait for group offsets in open transactions"),
    (ListGroupsRequest, 4, "a promotion does not warn of groups that still have members"),
)


def version_notes(source: MirrorSource) -> list[MirrorProblem]:
    """Return a note that lists the weaker checks, if there are any."""
    weaker = "; ".join(text for request, since, text in _WEAKER_CHECKS if source.version(request) < since)
    return [MirrorProblem(f"the source's API versions weaken some checks: {weaker}", is_note=True)] if weaker else []
