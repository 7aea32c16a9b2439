"""The range assignor, which gives each member a contiguous range of each topic's partitions.

A member therefore gets the same partition numbers of all co-partitioned topics.
"""

from __future__ import annotations

from collections.abc import Mapping

from moldau.core.coordinators.group.assignors import AssignorMember, Partitions


class RangeAssignor:
    """Splits each topic into equal ranges over its subscribers, ordered by instance id, then by member id."""

    name = "range"

    def assign(self, members: Mapping[str, AssignorMember], topics: Mapping[bytes, int]) -> dict[str, Partitions]:
        """Split each topic's partitions into nearly equal ranges, one for each subscribed member."""
        assigned: dict[str, dict[bytes, frozenset[int]]] = {member_id: {} for member_id in members}
        ordered = sorted(members, key=lambda member_id: _place(member_id, members[member_id]))
        for topic_id, count in topics.items():
            readers = [member_id for member_id in ordered if topic_id in members[member_id].topics]
            if not readers:
                continue
            share, left = divmod(count, len(readers))
            first = 0
            for index, member_id in enumerate(readers[:count]):
                end = first + share + (index < left)
                assigned[member_id][topic_id] = frozenset(range(first, end))
                first = end
        return dict(assigned)


def _place(member_id: str, member: AssignorMember) -> tuple[bool, str]:
    """Return a member's sort key: static members by instance id, then the others by member id."""
    # A static member keeps its position, and so its range, when its member id changes.
    return (member.instance_id is None, member.instance_id or member_id)
