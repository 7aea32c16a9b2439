"""Assigns partitions to the members of a share group. A partition may have several members."""

from __future__ import annotations

from collections.abc import Mapping

from moldau.core.coordinators.group.assignors import Partitions

ASSIGNOR_NAME = "simple"


def assign(subscriptions: Mapping[str, frozenset[bytes]], partitions: Partitions) -> dict[str, Partitions]:
    """Return partitions by member id. `subscriptions` has each member's topic ids.

    The partitions of all topics with the same subscribers form one list, and each subscriber gets an equal slice. A
    partition on the border of two slices goes to both members, so that all members can be equally busy.
    """
    rows: dict[tuple[str, ...], list[tuple[bytes, int]]] = {}
    member_ids = sorted(subscriptions)
    for topic_id in sorted(partitions):
        subscribers = tuple(member_id for member_id in member_ids if topic_id in subscriptions[member_id])
        rows.setdefault(subscribers, []).extend((topic_id, index) for index in sorted(partitions[topic_id]))
    assigned: dict[str, dict[bytes, list[int]]] = {member_id: {} for member_id in member_ids}
    for subscribers, row in rows.items():
        for number, member_id in enumerate(subscribers):
            first = number * len(row) // len(subscribers)
            end = -(-(number + 1) * len(row) // len(subscribers))
            for topic_id, index in row[first:end]:
                assigned[member_id].setdefault(topic_id, []).append(index)
    return {
        member_id: {topic_id: frozenset(indexes) for topic_id, indexes in topics.items()}
        for member_id, topics in assigned.items()
    }
