"""Brokers that introduce themselves: who is refused, and what a new start gives up."""

from __future__ import annotations

from dataclasses import replace
from itertools import permutations
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.config import LogConfig
from moldau.core.metadata.brokers import broker_registration
from moldau.core.metadata.image.metadata_image import NO_LEADER, FeatureRange, MetadataImage
from moldau.core.metadata.partitions.partition_change import DEFAULT_SETTINGS
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.messages import controller_registration
from moldau.core.protocol.messages.broker_registration import BrokerRegistrationRequest, Feature, Listener
from moldau.core.protocol.messages.controller_registration import ControllerRegistrationRequest
from moldau.core.protocol.stored.metadata import FeatureLevelRecord
from tests.support.metadata.images import DIRECTORY, EMPTY, replayed, with_brokers, with_topics

OTHER = b"o" * 16


def request(broker_id: int = 1, **more: Any) -> BrokerRegistrationRequest:
    """A new process of a broker."""
    made = BrokerRegistrationRequest(
        broker_id,
        EMPTY.cluster_id,
        b"new process 0000",
        [Listener("PLAINTEXT", "localhost", 9092, 0)],
        [Feature("metadata.version", 30, 30)],
        log_dirs=[DIRECTORY],
    )
    for name, value in more.items():
        setattr(made, name, value)
    return made


def refused(image: MetadataImage, asked: BrokerRegistrationRequest, *, heard: bool = False) -> ErrorCode | None:
    problem = broker_registration.registration_problem(image, asked, heard=heard)
    return None if problem is None else problem.code


def after(
    image: MetadataImage,
    asked: BrokerRegistrationRequest,
    config: LogConfig = DEFAULT_SETTINGS,
    takeover: broker_registration.ControllerTakeover | None = None,
) -> MetadataImage:
    given_up = list(broker_registration.restart_partition_changes(image, asked, lambda *_: config, takeover))
    image = replayed(image, given_up) if given_up else image
    return replayed(image, [broker_registration.registration_record(image, asked, image.offset + 1)])


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({}, None),
        ({"cluster_id": "another"}, ErrorCode.INCONSISTENT_CLUSTER_ID),
        ({"log_dirs": []}, ErrorCode.INVALID_REGISTRATION),
        ({"log_dirs": [bytes(16)]}, ErrorCode.INVALID_REGISTRATION),
        ({"log_dirs": [OTHER, OTHER]}, ErrorCode.INVALID_REGISTRATION),
        ({"listeners": [Listener("OTHER", "localhost", 9092, 4)]}, ErrorCode.INVALID_REGISTRATION),
        ({"features": []}, ErrorCode.INVALID_REGISTRATION),
        ({"features": [Feature("metadata.version", 31, 33)]}, ErrorCode.UNSUPPORTED_VERSION),
        ({"is_migrating_zk_broker": True}, ErrorCode.BROKER_ID_NOT_REGISTERED),
    ],
)
def test_an_invalid_registration_gets_its_error_code(change: dict[str, Any], code: ErrorCode | None) -> None:
    image = replayed(EMPTY, [FeatureLevelRecord(name="metadata.version", feature_level=30)])
    assert refused(image, request(**change)) == code


def test_a_broker_must_know_every_feature_of_the_cluster() -> None:
    levels = [FeatureLevelRecord(name=name, feature_level=30) for name in ("metadata.version", "some.version")]
    assert refused(replayed(EMPTY, levels), request()) == ErrorCode.UNSUPPORTED_VERSION


def test_a_directory_belongs_to_one_broker() -> None:
    assert refused(with_brokers((2,)), request(features=[Feature("metadata.version", 0, 30)])) == (
        ErrorCode.INVALID_REGISTRATION
    )


def test_a_broker_that_is_heard_keeps_its_id_unless_its_directory_is_taken() -> None:
    image = with_brokers((1,))
    anywhere = {"features": [Feature("metadata.version", 0, 30)]}
    assert refused(image, request(log_dirs=[OTHER], **anywhere), heard=True) == ErrorCode.DUPLICATE_BROKER_REGISTRATION
    assert refused(image, request(log_dirs=[OTHER], **anywhere)) is None
    assert refused(image, request(**anywhere), heard=True) is None
    same = request(log_dirs=[OTHER], incarnation_id=image.brokers[1].incarnation_id, **anywhere)
    assert refused(image, same, heard=True) is None


def test_a_restarted_broker_gives_up_the_partitions_that_others_have_in_sync() -> None:
    image = with_topics(NewTopic("t", assignments=[(0, [1, 2]), (1, [2, 1])]), image=with_brokers((1, 2)))
    image = with_topics(NewTopic("own", assignments=[(0, [1])]), image=image)
    new = after(image, request())
    broker = new.brokers[1]
    assert (broker.fenced, broker.epoch, broker.incarnation_id) == (True, new.offset, b"new process 0000")
    assert [(each.leader, each.isr) for each in new.topics_by_name["t"].partitions] == [(2, (2,)), (2, (2,))]
    assert [(each.leader, each.isr) for each in new.topics_by_name["own"].partitions] == [(NO_LEADER, (1,))]


def test_an_amended_registration_changes_no_leader() -> None:
    image = with_topics(NewTopic("t", assignments=[(0, [1, 2])]), image=with_brokers((1, 2)))
    same = request(incarnation_id=image.brokers[1].incarnation_id, rack="r")
    new = after(image, same)
    assert new.topics_by_name["t"] is image.topics_by_name["t"]
    assert (new.brokers[1].epoch, new.brokers[1].live, new.brokers[1].rack) == (image.brokers[1].epoch, True, "r")


def test_after_an_unclean_end_a_page_cache_replica_is_not_eligible() -> None:
    """With eligible replicas kept apart (KIP-966), the last one in sync stays eligible only if it ended in order."""
    image = replayed(EMPTY, [FeatureLevelRecord(name="eligible.leader.replicas.version", feature_level=1)])
    image = with_topics(NewTopic("t", assignments=[(0, [1, 2])]), image=with_brokers((1, 2), image))
    image = after(image, request(2, log_dirs=[OTHER]))
    clean = after(image, request(previous_broker_epoch=image.brokers[1].epoch)).topics_by_name["t"].partitions[0]
    unclean = after(image, request(), LogConfig(durability="page-cache")).topics_by_name["t"].partitions[0]
    assert (clean.isr, clean.eligible, clean.leader) == ((), (1,), NO_LEADER)
    assert (unclean.isr, unclean.eligible, unclean.last_known_eligible) == ((), (), (1,))


def replicated(*replicas: int) -> MetadataImage:
    image = replayed(EMPTY, [FeatureLevelRecord(name="eligible.leader.replicas.version", feature_level=1)])
    return with_topics(NewTopic("t", assignments=[(0, list(replicas))]), image=with_brokers(replicas, image))


def eligible(image: MetadataImage) -> tuple[int, ...]:
    return image.topics_by_name["t"].partitions[0].eligible


def test_a_synced_replica_stays_eligible_only_with_its_directory_and_on_our_broker() -> None:
    image = replicated(1)
    assert eligible(after(image, request())) == (1,)
    assert eligible(after(image, request(log_dirs=[OTHER]))) == ()
    apache = replace(image.brokers[1], features={"metadata.version": FeatureRange(7, 30)})
    assert eligible(after(replace(image, brokers={1: apache}), request())) == ()


@pytest.mark.parametrize("minimum", [1, 2, 3])
def test_after_a_power_cut_a_full_copy_is_eligible_whichever_disk_is_lost_and_in_any_order(minimum: int) -> None:
    before = replicated(1, 2, 3)
    config = LogConfig(min_insync_replicas=minimum)
    takeover = broker_registration.ControllerTakeover(before, ())
    for lost in (1, 2, 3):
        for order in permutations((1, 2, 3)):
            image = before
            for id in order:
                image = after(image, request(id, log_dirs=[OTHER if id == lost else DIRECTORY]), config, takeover)
            assert eligible(image), (lost, order)
            assert lost not in eligible(image), (lost, order)


def test_replicas_that_a_running_leader_left_behind_do_not_become_eligible_when_its_disk_is_lost() -> None:
    before = replicated(1, 2)
    takeover = broker_registration.ControllerTakeover(before, {(1, before.brokers[1].epoch)})
    image = after(before, request(2), takeover=takeover)
    assert eligible(after(image, request(1, log_dirs=[OTHER]), takeover=takeover)) == ()


def test_a_controller_is_kept_for_snapshots() -> None:
    decision = broker_registration.decide_controller_registration(
        with_brokers(), ControllerRegistrationRequest(5, b"c" * 16)
    )
    image = replayed(EMPTY, decision.records)
    assert image.kept["controller", 5].incarnation_id == b"c" * 16


def test_a_controller_with_an_unknown_security_protocol_is_not_registered() -> None:
    listeners = [controller_registration.Listener("CONTROLLER", "localhost", 9093, -1)]
    decision = broker_registration.decide_controller_registration(
        with_brokers(), ControllerRegistrationRequest(5, b"c" * 16, listeners=listeners)
    )
    assert decision.records == []
    assert decision.answer == Refusal(ErrorCode.INVALID_REGISTRATION, "Unknown security protocol -1")
