"""The controller's state machine for a broker, which the broker's heartbeats drive.

A FENCED broker becomes UNFENCED once it has caught up with the metadata and wants to serve. CONTROLLED_SHUTDOWN lasts
until the broker leads no partitions, and every live broker has seen the new leaders. In SHUTDOWN_NOW, the broker's
process may exit.

A fenced broker leads nothing, and stays in an ISR only if no other replica can take its place.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from enum import Enum
from typing import Any, NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.brokers.heartbeat_manager import UNKNOWN, BrokerSession
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.image.metadata_image import BrokerImage, MetadataImage
from moldau.core.metadata.partitions import leader_changes
from moldau.core.metadata.partitions.partition_change import TopicConfigLookup
from moldau.core.protocol.messages.broker_heartbeat import BrokerHeartbeatRequest
from moldau.core.protocol.stored.metadata import BrokerRegistrationChangeRecord

FENCE = 1
UNFENCE = -1
IN_CONTROLLED_SHUTDOWN = 1


class BrokerControlState(Enum):
    FENCED = "fenced"
    UNFENCED = "unfenced"
    CONTROLLED_SHUTDOWN = "controlled shutdown"
    SHUTDOWN_NOW = "shutdown now"


class MetadataOffsets(NamedTuple):
    """The metadata offsets that decide when a controlled shutdown is complete.

    `lowest_offset` is the lowest offset that a live broker has reached, or None without live brokers. `last_offset` is
    the offset of the latest metadata record, not counting control records.
    """

    lowest_offset: int | None
    last_offset: int


def epoch_problem(image: MetadataImage, broker_id: int, epoch: int) -> Refusal | None:
    """Reject the request of a broker that is unregistered, or registered with another epoch."""
    broker = image.brokers.get(broker_id)
    if broker is None:
        return Refusal(ErrorCode.STALE_BROKER_EPOCH, f"No broker registration found for broker id {broker_id}")
    if broker.epoch != epoch:
        text = f"Expected broker epoch {broker.epoch}, but got broker epoch {epoch}"
        return Refusal(ErrorCode.STALE_BROKER_EPOCH, text)
    return None


def state_of(broker: BrokerImage) -> BrokerControlState:
    """Return the broker's state according to its registration."""
    if broker.fenced:
        return BrokerControlState.FENCED
    return BrokerControlState.CONTROLLED_SHUTDOWN if broker.in_controlled_shutdown else BrokerControlState.UNFENCED


def next_state(
    image: MetadataImage, request: BrokerHeartbeatRequest, session: BrokerSession, standing: MetadataOffsets
) -> BrokerControlState:
    """Return the state that a broker should move to after this heartbeat."""
    broker = image.brokers[request.broker_id]
    state = state_of(broker)
    if state is BrokerControlState.FENCED:
        if request.want_shut_down:
            return BrokerControlState.SHUTDOWN_NOW
        caught_up = request.current_metadata_offset >= broker.epoch
        return BrokerControlState.UNFENCED if caught_up and not request.want_fence else BrokerControlState.FENCED
    if state is BrokerControlState.UNFENCED:
        if request.want_fence:
            return BrokerControlState.SHUTDOWN_NOW if request.want_shut_down else BrokerControlState.FENCED
        if not request.want_shut_down:
            return BrokerControlState.UNFENCED
        return (
            BrokerControlState.CONTROLLED_SHUTDOWN
            if leader_changes.leads_any(image, broker.id)
            else BrokerControlState.SHUTDOWN_NOW
        )
    if leader_changes.leads_any(image, broker.id):
        return BrokerControlState.CONTROLLED_SHUTDOWN
    since = standing.last_offset if session.leaving_since == UNKNOWN else session.leaving_since
    others_know = standing.lowest_offset is None or standing.lowest_offset >= since
    return BrokerControlState.SHUTDOWN_NOW if others_know else BrokerControlState.CONTROLLED_SHUTDOWN


class BrokerTransition(NamedTuple):
    """The metadata records that change a broker's state.

    They are written in the order `first`, `partitions`, `last`. `first` and `last` change the broker's registration.

    `partitions` is a function that yields the partition changes for an image. With a later image, it yields only the
    changes that are still missing.
    """

    first: list[MetadataRecord]
    partitions: Callable[[MetadataImage], Iterator[MetadataRecord]]
    last: list[MetadataRecord]


def transition(broker: BrokerImage, state: BrokerControlState, settings: TopicConfigLookup) -> BrokerTransition:
    """Return the records that move a broker from its current state to a different `state`."""

    def given_up(image: MetadataImage) -> Iterator[MetadataRecord]:
        return leader_changes.remove_from_isrs(image, broker.id, settings)

    if state is BrokerControlState.UNFENCED:
        unfence = _registration_change(broker, fenced=UNFENCE)
        return BrokerTransition(
            [unfence], lambda image: leader_changes.elect_for_unfenced(image, broker.id, settings), []
        )
    if state is BrokerControlState.CONTROLLED_SHUTDOWN:
        return BrokerTransition(
            [_registration_change(broker, in_controlled_shutdown=IN_CONTROLLED_SHUTDOWN)], given_up, []
        )
    if broker.fenced:
        return BrokerTransition([], lambda _image: iter(()), [])
    return BrokerTransition([], given_up, [_registration_change(broker, fenced=FENCE)])


def directory_records(
    image: MetadataImage, request: BrokerHeartbeatRequest, settings: TopicConfigLookup
) -> Iterator[MetadataRecord]:
    """Yield the metadata records for a broker's offline and cordoned log directories, as reported in a heartbeat."""
    broker = image.brokers[request.broker_id]
    failed = set(request.offline_log_dirs) & set(broker.directories)
    if failed:
        left = [directory for directory in broker.directories if directory not in failed]
        yield from leader_changes.remove_from_isrs(image, broker.id, settings, directories=failed)
        yield _registration_change(broker, log_dirs=left)
    cordoned = request.cordoned_log_dirs
    if cordoned is not None and set(cordoned) != set(broker.cordoned or ()):
        yield _registration_change(broker, cordoned_log_dirs=sorted(cordoned))


def _registration_change(broker: BrokerImage, **changes: Any) -> BrokerRegistrationChangeRecord:
    changes.setdefault("cordoned_log_dirs", None)
    return BrokerRegistrationChangeRecord(broker_id=broker.id, broker_epoch=broker.epoch, **changes)
