"""What is written is read back, and what Kafka's older releases left out is made up for."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.coordinators.group.consumer.member import (
    ClassicMemberInfo,
    CurrentAssignment,
    MemberState,
    MemberSubscription,
)
from moldau.core.coordinators.group.consumer.records import (
    ConsumerGroupChange,
    ConsumerGroupRecordType,
    GroupEpoch,
    ResolvedRegex,
    TargetEpoch,
    encode,
    parse,
)
from moldau.core.coordinators.shard import CoordinatorRecord
from moldau.core.protocol import codec
from moldau.core.protocol.stored import consumer_groups as stored

T = b"t" * 16
SUBSCRIPTION = MemberSubscription(
    instance_id="i",
    rack_id="r",
    client_id="c",
    client_host="/h",
    rebalance_timeout_ms=7,
    topics=frozenset({"b", "a"}),
    regex="x.*",
    assignor="range",
    classic=ClassicMemberInfo(9, (("range", b"m"),)),
)
CHANGES = [
    ConsumerGroupChange("g", ConsumerGroupRecordType.GROUP, "", GroupEpoch(3, -5)),
    ConsumerGroupChange("g", ConsumerGroupRecordType.MEMBER, "m", SUBSCRIPTION),
    ConsumerGroupChange("g", ConsumerGroupRecordType.MEMBER, "m", MemberSubscription()),
    ConsumerGroupChange("g", ConsumerGroupRecordType.TARGET, "", TargetEpoch(3, 1000)),
    ConsumerGroupChange("g", ConsumerGroupRecordType.TARGET_OF_MEMBER, "m", {T: frozenset({0, 2})}),
    ConsumerGroupChange(
        "g",
        ConsumerGroupRecordType.ASSIGNMENT,
        "m",
        CurrentAssignment(epoch=3, previous_epoch=2, assigned={T: {0: 2}}, revoking={T: {1: 3}}),
    ),
    ConsumerGroupChange("g", ConsumerGroupRecordType.REGEX, "x.*", ResolvedRegex(frozenset({"xy"}), 12, 1000)),
]


@pytest.mark.parametrize("change", CHANGES, ids=lambda change: change.kind.name)
def test_each_change_round_trips_through_its_record(change: ConsumerGroupChange) -> None:
    assert parse(encode(change)) == change
    assert parse(encode(change._replace(value=None))) == change._replace(value=None)


def test_partitions_without_epochs_count_from_now() -> None:
    message = stored.ConsumerGroupCurrentMemberAssignmentValue(5, 4, 77, [stored.TopicPartitions(T, [0, 1])], [])
    value = b"\0\0" + codec.encoder(type(message), 0)(message)
    change = parse(encode(CHANGES[5])._replace(value=value))
    assert change is not None
    assert change.value == CurrentAssignment(
        epoch=5, previous_epoch=4, state=MemberState.UNKNOWN, assigned={T: {0: 5, 1: 5}}
    )


def test_unknown_keys_are_skipped_and_unknown_value_versions_rejected() -> None:
    assert parse(CoordinatorRecord(b"\0\x0bxxxx", b"")) is None
    assert parse(CoordinatorRecord(b"", b"")) is None
    with pytest.raises(CorruptData):
        parse(encode(CHANGES[0])._replace(value=b"\0\x09"))
