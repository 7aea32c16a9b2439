"""Describes a classic group for DescribeGroups and ListGroups."""

from __future__ import annotations

from moldau.core.coordinators.group.classic.group import ClassicGroup
from moldau.core.coordinators.group.requests import ClassicGroupDescription, ClassicMemberDescription, GroupOverview
from moldau.core.coordinators.group.states import ClassicGroupState


def describe_classic_group(group: ClassicGroup) -> ClassicGroupDescription:
    """Describe a classic group. Only a stable group reports its protocol and members' metadata."""
    is_stable = group.state is ClassicGroupState.STABLE
    members = tuple(
        ClassicMemberDescription(
            member.member_id,
            member.instance_id,
            member.client_id,
            member.client_host,
            member.metadata(group.protocol) if is_stable else b"",
            member.assignment,
        )
        for member in group.members
    )
    protocol = (group.protocol or "") if is_stable else ""
    return ClassicGroupDescription(group.group_id, group.state, group.protocol_type or "", protocol, members)


def group_overview(group: ClassicGroup) -> GroupOverview:
    return GroupOverview(group.group_id, group.protocol_type or "", group.state)
