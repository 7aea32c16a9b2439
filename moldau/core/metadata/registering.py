"""Brokers and controllers that introduce themselves: what is checked, and what a broker's new start means. Pure.

Who starts anew may have lost the end of its logs. So it first gives up leadership and its place among the in-sync
replicas wherever another one is in sync; what nobody else can lead returns to it when it is unfenced, with a higher
leader epoch.

A second process of a registered broker is refused while the first one is heard, unless it has a log directory of the
first one: that is locked by one process at a time, so the first has ended. That does not count for a process which was
replaced before: its request came late.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata import leadership
from moldau.core.metadata.decision import Decision, Record
from moldau.core.metadata.features import ELIGIBLE_REPLICAS_VERSION, METADATA_VERSION
from moldau.core.metadata.image import BrokerImage, ClusterImage
from moldau.core.metadata.partition_change import TopicSettings
from moldau.core.protocol.messages.broker_registration import BrokerRegistrationRequest
from moldau.core.protocol.messages.controller_registration import ControllerRegistrationRequest
from moldau.core.protocol.stored.metadata import (
    BrokerEndpoint,
    BrokerFeature,
    ControllerEndpoint,
    ControllerFeature,
    RegisterBrokerRecord,
    RegisterControllerRecord,
)

RESERVED_DIRECTORIES = 100  # Kafka keeps the first ids for meanings of their own
SECURITY_PROTOCOLS = range(4)  # Kafka's numbers, from PLAINTEXT to SASL_SSL


def registration_problem(
    image: ClusterImage, request: BrokerRegistrationRequest, *, heard: bool, replaced: bool = False
) -> Refusal | None:
    """Why a broker cannot be registered.

    `heard`: the process that is registered now has a valid session. `replaced`: it took the place of the one that asks.
    """
    if request.cluster_id != image.cluster_id:
        text = f"Expected cluster ID {image.cluster_id}, but got cluster ID {request.cluster_id}"
        return Refusal(ErrorCode.INCONSISTENT_CLUSTER_ID, text)
    known = image.brokers.get(request.broker_id)
    another = known is not None and known.incarnation_id != request.incarnation_id
    if another and heard and (replaced or not _has_directory_of(request, known)):
        text = (
            f"Another broker is registered with the id {request.broker_id}. If it was just stopped, this one is "
            "registered once the session of that one is over."
        )
        return Refusal(ErrorCode.DUPLICATE_BROKER_REGISTRATION, text)
    if request.is_migrating_zk_broker:
        text = "Controller does not support registering ZK brokers."
        return Refusal(ErrorCode.BROKER_ID_NOT_REGISTERED, text)
    protocols = (each.security_protocol for each in request.listeners)
    return _directories_problem(image, request) or _protocols_problem(protocols) or _features_problem(image, request)


def _protocols_problem(protocols: Iterable[int]) -> Refusal | None:
    """Apache Kafka's controllers cannot replay a registration with a protocol that they do not know."""
    unknown = [each for each in protocols if each not in SECURITY_PROTOCOLS]
    return Refusal(ErrorCode.INVALID_REGISTRATION, f"Unknown security protocol {unknown[0]}") if unknown else None


def _has_directory_of(request: BrokerRegistrationRequest, known: BrokerImage | None) -> bool:
    return known is not None and not set(known.directories).isdisjoint(request.log_dirs)


def _directories_problem(image: ClusterImage, request: BrokerRegistrationRequest) -> Refusal | None:
    named = request.log_dirs
    problem = None
    if not named:
        problem = "No directories specified in request"
    elif any(int.from_bytes(each, "big") < RESERVED_DIRECTORIES for each in named):
        problem = "Reserved directory ID in request"
    elif len(set(named)) < len(named):
        problem = "Duplicate directory ID in request"
    for broker in image.brokers.values():
        if broker.id != request.broker_id and not set(named).isdisjoint(broker.directories):
            problem = problem or f"Broker {broker.id} is already registered with a log directory of this one"
    return None if problem is None else Refusal(ErrorCode.INVALID_REGISTRATION, problem)


def _features_problem(image: ClusterImage, request: BrokerRegistrationRequest) -> Refusal | None:
    """A broker must understand every level that the cluster has by now."""
    ranges = {each.name: (each.min_supported_version, each.max_supported_version) for each in request.features}
    if METADATA_VERSION not in ranges:
        return Refusal(ErrorCode.INVALID_REGISTRATION, f"Request features do not contain '{METADATA_VERSION}'")
    for name in {**ranges, **image.features}:
        level = image.features.get(name, 0)
        low, high = ranges.get(name, (0, 0))
        if not low <= level <= high:
            text = (
                f"Unable to register because the broker does not support finalized version {level} of {name}. "
                f"The broker wants a version between {low} and {high}, inclusive."
            )
            return Refusal(ErrorCode.UNSUPPORTED_VERSION, text)
    return None


def records_for_broker(
    image: ClusterImage, request: BrokerRegistrationRequest, settings: TopicSettings
) -> Iterator[Record]:
    """What a new process gives up first. The registration itself (`registration_record`) comes behind it.

    It is the last one, so that a controller that fails in between has the broker try again.
    """
    known = image.brokers.get(request.broker_id)
    if known is None or known.incarnation_id == request.incarnation_id:
        return
    stopped_cleanly = known.epoch == request.previous_broker_epoch
    lost = image.features.get(ELIGIBLE_REPLICAS_VERSION, 0) > 0 and not stopped_cleanly
    yield from leadership.give_up(image, request.broker_id, settings, lost=lost)


def registration_record(image: ClusterImage, request: BrokerRegistrationRequest, offset: int) -> RegisterBrokerRecord:
    """The registration that is written at `offset`, which becomes the epoch of a new process."""
    record = RegisterBrokerRecord(
        broker_id=request.broker_id,
        incarnation_id=request.incarnation_id,
        broker_epoch=offset,
        end_points=[
            BrokerEndpoint(each.name, each.host, each.port, each.security_protocol) for each in request.listeners
        ],
        features=[
            BrokerFeature(each.name, each.min_supported_version, each.max_supported_version)
            for each in request.features
        ],
        rack=request.rack,
        log_dirs=list(request.log_dirs),
    )
    known = image.brokers.get(request.broker_id)
    if known is not None and known.incarnation_id == request.incarnation_id:
        _keep_standing(record, known)
    return record


def _keep_standing(record: RegisterBrokerRecord, known: BrokerImage) -> None:
    """The same process once more: it amends its registration."""
    record.broker_epoch = known.epoch
    record.fenced = known.fenced
    record.in_controlled_shutdown = known.in_controlled_shutdown


def decide_controller(request: ControllerRegistrationRequest) -> Decision[Refusal | None]:
    """Register a controller: where it listens and what it understands."""
    problem = _protocols_problem(each.security_protocol for each in request.listeners)
    if problem is not None:
        return Decision([], problem)
    record = RegisterControllerRecord(
        controller_id=request.controller_id,
        incarnation_id=request.incarnation_id,
        end_points=[
            ControllerEndpoint(each.name, each.host, each.port, each.security_protocol) for each in request.listeners
        ],
        features=[
            ControllerFeature(each.name, each.min_supported_version, each.max_supported_version)
            for each in request.features
        ],
    )
    return Decision([record], None)
