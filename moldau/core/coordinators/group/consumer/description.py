"""Describes a KIP-848 group for ConsumerGroupDescribe."""

from __future__ import annotations

from moldau.core.coordinators.group.consumer.group import NO_PARTITIONS, ConsumerGroup
from moldau.core.coordinators.group.consumer.member import owned_partitions
from moldau.core.coordinators.group.consumer.requests import ConsumerGroupDescription, ConsumerMemberDescription


def describe_consumer_group(group: ConsumerGroup, assignor: str) -> ConsumerGroupDescription:
    members = []
    for member_id, subscription in group.subscriptions.items():
        current = group.current_assignment(member_id)
        members.append(
            ConsumerMemberDescription(
                member_id=member_id,
                instance_id=subscription.instance_id,
                rack_id=subscription.rack_id,
                epoch=current.epoch,
                client_id=subscription.client_id,
                client_host=subscription.client_host,
                topics=sorted(subscription.topics),
                regex=subscription.regex,
                assigned=owned_partitions(current),
                target=group.target.get(member_id, NO_PARTITIONS),
                is_classic=subscription.classic is not None,
            )
        )
    return ConsumerGroupDescription(
        group.group_id, group.state, group.epoch, group.target_epoch.epoch, assignor, tuple(members)
    )
