"""Converts between a classic group's members and the value of its group metadata record."""

from __future__ import annotations

from moldau.core.coordinators.group.classic.member import ClassicGroupMember
from moldau.core.coordinators.group.classic.membership import ClassicMembership
from moldau.core.protocol.stored.groups import GroupMetadataValue, MemberMetadata


def empty(protocol_type: str | None, generation: int, wall_ms: int) -> GroupMetadataValue:
    """Return the record value of a group that has no members."""
    return GroupMetadataValue(
        protocol_type=protocol_type or "",
        generation=generation,
        protocol=None,
        leader=None,
        current_state_timestamp=wall_ms,
        members=[],
    )


def stable(
    members: ClassicMembership,
    assignments: dict[str, bytes],
    protocol_type: str | None,
    protocol: str | None,
    generation: int,
    wall_ms: int,
) -> GroupMetadataValue:
    """Return the record value of a stable generation, with each member's assignment.

    Only the metadata of the chosen protocol is stored.
    """
    value = empty(protocol_type, generation, wall_ms)
    value.protocol = protocol
    value.leader = members.leader
    value.members = [
        MemberMetadata(
            member_id=member.member_id,
            group_instance_id=member.instance_id,
            client_id=member.client_id,
            client_host=member.client_host,
            rebalance_timeout=member.rebalance_timeout_ms,
            session_timeout=member.session_timeout_ms,
            subscription=member.metadata(protocol),
            assignment=assignments[member.member_id],
        )
        for member in members
    ]
    return value


def restore(members: ClassicMembership, value: GroupMetadataValue) -> list[str]:
    """Update `members` to match a group metadata record, and return the ids of removed members.

    The record has no waiting requests, so an existing member keeps its own. The record also has only the chosen
    protocol. If a member already offers that protocol with the recorded metadata, it keeps its full list of protocols.
    """
    kept = {stored.member_id for stored in value.members}
    gone = [member_id for member_id in members.by_id if member_id not in kept]
    for member_id in gone:
        members.take(member_id)
    for stored in value.members:
        _restore_member(members, stored, value.protocol or "")
    members.leader = value.leader
    return gone


def _restore_member(members: ClassicMembership, stored: MemberMetadata, protocol: str) -> None:
    """Add or update one member from its entry in a group metadata record."""
    offered = (protocol, stored.subscription)
    # Version 0 of the record has no rebalance timeout.
    rebalance_timeout_ms = stored.rebalance_timeout if stored.rebalance_timeout >= 0 else stored.session_timeout
    member = members.by_id.get(stored.member_id)
    if member is None:
        member = ClassicGroupMember(
            member_id=stored.member_id,
            instance_id=stored.group_instance_id,
            client_id=stored.client_id,
            client_host=stored.client_host,
            rebalance_timeout_ms=rebalance_timeout_ms,
            session_timeout_ms=stored.session_timeout,
            protocols=(offered,),
        )
        members.put(member)
    elif offered not in member.protocols:
        members.offer(member, (offered,))
    member.rebalance_timeout_ms = rebalance_timeout_ms
    member.session_timeout_ms = stored.session_timeout
    member.assignment = stored.assignment
