"""A node that is alone asks itself; its controller's listener serves other nodes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.brokers.broker_records import LocalRegistration
from moldau.core.protocol.messages.allocate_producer_ids import AllocateProducerIdsRequest, AllocateProducerIdsResponse
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from moldau.core.protocol.messages.broker_heartbeat import BrokerHeartbeatRequest, BrokerHeartbeatResponse
from moldau.core.protocol.messages.broker_registration import BrokerRegistrationRequest, Feature
from moldau.core.protocol.messages.broker_registration import Listener as BrokerListener
from moldau.core.protocol.stored.metadata import FeatureLevelRecord, PartitionRecord, TopicRecord
from moldau.core.server.cluster.broker_lifecycle import BrokerLifecycleState
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port
from tests.support.metadata.broker_requests import FEATURES
from tests.support.virtual_cluster.cluster_simulation import World
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire


@pytest.fixture(scope="module")
def controller_port() -> int:
    return free_port()


@pytest.fixture(scope="module")
def broker(controller_port: int, tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessBroker]:
    listeners = f"PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:{controller_port}"
    settings = {"listeners": listeners, "controller.listener.names": "CONTROLLER"}
    with InProcessBroker(tmp_path_factory.mktemp("member"), settings) as started:
        yield started
        assert started.errors == []


def test_a_node_sends_controller_requests_to_itself(broker: InProcessBroker) -> None:
    answers: list[Any] = []
    member = broker.broker.member
    request = AllocateProducerIdsRequest(1, member.lifecycle.epoch)
    broker.on_loop(lambda: member.channel("test").ask(request, answers.append, 30_000))
    wait_until(lambda: bool(answers), "the answer is there")
    assert (answers[0].error_code, answers[0].producer_id_len) == (ErrorCode.NONE, 1000)


def test_its_broker_is_registered_and_needs_no_heartbeats(broker: InProcessBroker) -> None:
    life = broker.broker.member.lifecycle
    assert life.state is BrokerLifecycleState.RUNNING
    assert life.epoch == broker.broker.controller.image.brokers[1].epoch


def test_other_nodes_reach_the_controller(broker: InProcessBroker, controller_port: int) -> None:
    with Wire("127.0.0.1", controller_port) as wire:
        keys = {each.api_key for each in wire.call(ApiVersionsRequest(), ApiVersionsResponse, 0).api_keys}
        assert {52, 62, 63} <= keys
        assert 0 not in keys
        epoch = broker.broker.member.lifecycle.epoch
        answer = wire.call(AllocateProducerIdsRequest(1, epoch), AllocateProducerIdsResponse, 0)
        assert answer.error_code == ErrorCode.NONE
        stale = wire.call(BrokerHeartbeatRequest(1, epoch + 1000), BrokerHeartbeatResponse, 1)
        assert stale.error_code == ErrorCode.STALE_BROKER_EPOCH


def test_a_controller_that_nobody_else_reaches_answers_its_own_broker(tmp_path: Path) -> None:
    """Once there was another broker. Now the node starts without a listener for controllers, as if always alone."""
    with InProcessBroker(tmp_path) as before:
        controller = before.broker.controller
        request = BrokerRegistrationRequest(
            broker_id=2,
            cluster_id=controller.image.cluster_id,
            incarnation_id=bytes([2] * 16),
            listeners=[BrokerListener("PLAINTEXT", "127.0.0.1", 9, 0)],
            features=[Feature(name, *levels) for name, levels in FEATURES.items()],
            log_dirs=[bytes([2] * 16)],
        )
        before.on_loop(lambda: controller.membership.register_broker(request))
        wait_until(lambda: 2 in controller.image.brokers, "it is registered")
    with InProcessBroker(tmp_path) as started:
        image = started.broker.controller.image
        wait_until(lambda: ("controller", 1) in started.broker.controller.image.kept, "its controller has registered")
        answers: list[Any] = []
        heartbeat = BrokerHeartbeatRequest(1, image.brokers[1].epoch, image.offset)
        started.on_loop(lambda: started.broker.member.channel("test").ask(heartbeat, answers.append, 30_000))
        wait_until(lambda: bool(answers), "the heartbeat is answered")
        assert (answers[0].error_code, answers[0].is_fenced) == (ErrorCode.NONE, False)
    assert started.errors == []


def test_a_node_takes_no_vote_in_a_cluster_whose_features_it_does_not_serve(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Its broker is refused, so somebody would stop it: the cluster may not lose a vote by that."""
    with InProcessBroker(tmp_path) as broker:
        controller = broker.broker.controller
        assert controller.quorum.may_join()
        broker.on_loop(lambda: controller.writer.append([FeatureLevelRecord(name="streams.version", feature_level=1)]))
        wait_until(lambda: "streams.version" in controller.image.features, "the feature is there")
        assert not controller.quorum.may_join()
        assert "cannot become a voter (this release does not support the cluster's features; run moldau " in caplog.text


def test_an_ended_process_is_known_by_its_directory(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker:
        member = broker.broker.member
        controller = broker.broker.controller
        image = controller.image
        assert member.lifecycle.predecessor() == -1  # it is this process that is registered

        def introduce(directory: bytes) -> None:
            member.registration_request(
                LocalRegistration(
                    broker_id=1, incarnation_id=b"another process!", endpoints=(), features={}, directories=(directory,)
                ),
                -1,
            )

        (own,) = image.brokers[1].directories
        introduce(own)
        assert member.lifecycle.predecessor() == -1  # nobody waits for it
        topic = bytes([7] * 16)
        partition = PartitionRecord(0, topic, [1, 2], [1, 2], leader=2, directories=[own, own])
        broker.on_loop(lambda: controller.writer.append([TopicRecord(name="t", topic_id=topic), partition]))
        wait_until(lambda: "t" in controller.image.topics_by_name, "the topic is there")
        assert member.lifecycle.predecessor() == image.brokers[1].epoch
        introduce(b"its own, of now!")
        assert member.lifecycle.predecessor() == -1  # two processes have one id: the other one may live


def test_a_broker_learns_the_epoch_that_a_repeated_request_gave_it() -> None:
    """The request came late, when the first registration was gone, and nobody waited for its answer."""
    world = World(0)
    world.network.heal()
    for machine in world.machines.values():
        machine.start()
    world.run(8000)
    other, _, active = sorted((each.broker for each in world.machines.values()), key=_has_active_controller)
    life = other.member.lifecycle
    id = other.controller.broker_id
    before = life.epoch
    active.controller.unregister_broker(id)
    active.controller.membership.register_broker(life._registration)
    world.run(5000)
    known = active.controller.image.brokers[id]
    world.close()
    assert life.epoch == known.epoch > before
    assert not known.fenced


def _has_active_controller(broker: Any) -> bool:
    return bool(broker.controller.writer.active)
