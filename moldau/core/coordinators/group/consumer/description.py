"""Describes a KIP-848 group for ConsumerGroupDescribe."""

from __future__ import annotations

from moldau.core.coordinators.group.consumer.group import NO_PARTITIONS, ConsumerGroup
from moldau.core.coordinators.group.consumer.member import owned_partitions
from moldau.core.coordinators.group.consumer.requests import ConsumerGroupDescription, ConsumerMemberDescription


def describe_consumer_group(group: ConsumerGroup, assignor: str) -> ConsumerGroupDescription:
    members = []
    for member_id, subscription in group.subscriptions.items():
        current = group.current_assignment(member_id)
        assigned = owned_partitions(current)
        target = group.target.get(member_id, NO_PARTITIONS)
        members.append(ConsumerMemberDescription(member_id, subscription, current.epoch, assigned, target))
    return ConsumerGroupDescription(
        group.group_id, group.state, group.epoch, group.target_epoch.epoch, assignor, tuple(members)
    )
