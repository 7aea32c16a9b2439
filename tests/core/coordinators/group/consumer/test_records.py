"""What is written is read back, and what Kafka's older releases left out is made up for."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.coordinators.group.consumer.member import ClassicMember, MemberState, Standing, Subscription
from moldau.core.coordinators.group.consumer.records import (
    Change,
    GroupEpoch,
    Kind,
    ResolvedRegex,
    TargetEpoch,
    encode,
    parse,
)
from moldau.core.coordinators.shard import StoredRecord
from moldau.core.protocol import codec
from moldau.core.protocol.stored import consumer_groups as stored

T = b"t" * 16
SUBSCRIPTION = Subscription(
    instance_id="i",
    rack_id="r",
    client_id="c",
    client_host="/h",
    rebalance_timeout_ms=7,
    topics=frozenset({"b", "a"}),
    regex="x.*",
    assignor="range",
    classic=ClassicMember(9, (("range", b"m"),)),
)
CHANGES = [
    Change("g", Kind.GROUP, "", GroupEpoch(3, -5)),
    Change("g", Kind.MEMBER, "m", SUBSCRIPTION),
    Change("g", Kind.MEMBER, "m", Subscription()),
    Change("g", Kind.TARGET, "", TargetEpoch(3, 1000)),
    Change("g", Kind.TARGET_OF_MEMBER, "m", {T: frozenset({0, 2})}),
    Change("g", Kind.ASSIGNMENT, "m", Standing(epoch=3, previous_epoch=2, assigned={T: {0: 2}}, revoking={T: {1: 3}})),
    Change("g", Kind.REGEX, "x.*", ResolvedRegex(frozenset({"xy"}), 12, 1000)),
]


@pytest.mark.parametrize("change", CHANGES, ids=lambda change: change.kind.name)
def test_there_and_back(change: Change) -> None:
    assert parse(encode(change)) == change
    assert parse(encode(change._replace(value=None))) == change._replace(value=None)


def test_partitions_without_epochs_count_from_now() -> None:
    message = stored.ConsumerGroupCurrentMemberAssignmentValue(5, 4, 77, [stored.TopicPartitions(T, [0, 1])], [])
    value = b"\0\0" + codec.encoder(type(message), 0)(message)
    change = parse(encode(CHANGES[5])._replace(value=value))
    assert change is not None
    assert change.value == Standing(epoch=5, previous_epoch=4, state=MemberState.UNKNOWN, assigned={T: {0: 5, 1: 5}})


def test_other_records() -> None:
    assert parse(StoredRecord(b"\0\x0bxxxx", b"")) is None
    assert parse(StoredRecord(b"", b"")) is None
    with pytest.raises(CorruptData):
        parse(encode(CHANGES[0])._replace(value=b"\0\x09"))
