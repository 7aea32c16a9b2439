"""A broker registers, catches up, serves, and is released."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.net.node_client import RequestFailure, RequestOutcome
from moldau.core.protocol.messages.broker_heartbeat import BrokerHeartbeatRequest, BrokerHeartbeatResponse
from moldau.core.protocol.messages.broker_registration import BrokerRegistrationRequest, BrokerRegistrationResponse
from moldau.core.server.cluster.broker_lifecycle import BrokerLifecycleManager, BrokerLifecycleState
from tests.support.coordinators.scheduler import Schedule

INTERVAL_MS = 2000
REGISTRATION = BrokerRegistrationRequest(broker_id=3)


class ControlledBroker:
    """A broker whose controller is the test."""

    def __init__(self) -> None:
        self.schedule = Schedule()
        self.asked: list[tuple[Any, Callable[[RequestOutcome], None]]] = []
        self.offset = 17
        self.now_ms = 0
        self.alone = False
        self.lifecycle = BrokerLifecycleManager(
            broker_id=3,
            channel=self,
            later=self.schedule.later,
            metadata_offset=lambda: self.offset,
            interval_ms=INTERVAL_MS,
            alone=lambda: self.alone,
            now_ms=lambda: self.now_ms,
        )

    def ask(self, request: Any, then: Callable[[RequestOutcome], None], _timeout_ms: int) -> None:
        self.asked.append((request, then))

    def answer(self, outcome: RequestOutcome, run_ms: int = 0) -> Any:
        """Answer the one request that is under way; returns it."""
        ((request, then),) = self.asked
        self.asked.clear()
        then(outcome)
        self.schedule.run(run_ms)
        return request


def heartbeat(**fields: bool) -> BrokerHeartbeatResponse:
    return BrokerHeartbeatResponse(**fields)


def running() -> ControlledBroker:
    broker = ControlledBroker()
    broker.lifecycle.resume(5)
    return broker


def test_a_broker_registers_catches_up_and_then_serves() -> None:
    broker = ControlledBroker()
    broker.lifecycle.register(REGISTRATION)
    assert broker.answer(BrokerRegistrationResponse(broker_epoch=40)) is REGISTRATION
    broker.offset = 41
    first = broker.answer(heartbeat(is_caught_up=False), 10)
    assert (first.broker_id, first.broker_epoch, first.current_metadata_offset, first.want_fence) == (3, 40, 17, True)
    assert broker.answer(heartbeat(is_caught_up=True)).current_metadata_offset == 41
    assert broker.lifecycle.caught_up.done
    broker.schedule.run(10)
    broker.answer(heartbeat(is_caught_up=True))
    assert not broker.asked  # fenced until it says that it is ready
    broker.lifecycle.ready()
    assert not broker.answer(heartbeat(is_caught_up=True, is_fenced=True), 10).want_fence
    assert not broker.lifecycle.unfenced.done
    broker.answer(heartbeat(is_caught_up=True, is_fenced=False))
    assert (broker.lifecycle.unfenced.done, broker.lifecycle.state) == (True, BrokerLifecycleState.RUNNING)
    broker.schedule.run(INTERVAL_MS - 1)
    assert not broker.asked
    broker.schedule.run(1)
    assert len(broker.asked) == 1


def test_a_registration_that_is_refused_is_tried_again() -> None:
    broker = ControlledBroker()
    broker.lifecycle.register(REGISTRATION)
    broker.answer(BrokerRegistrationResponse(error_code=ErrorCode.DUPLICATE_BROKER_REGISTRATION), 250)
    broker.answer(RequestFailure.TIMED_OUT, 250)
    assert broker.answer(BrokerRegistrationResponse(broker_epoch=1)) is REGISTRATION
    assert broker.lifecycle.epoch == 1


def test_waiting_for_the_first_controller_is_no_warning_but_a_failed_login_is(caplog) -> None:
    caplog.set_level("INFO")
    broker = ControlledBroker()
    broker.lifecycle.register(REGISTRATION)
    broker.answer(RequestFailure.TIMED_OUT, 250)
    broker.answer(RequestFailure.LOGIN, 250)
    assert [record.levelname for record in caplog.records] == ["INFO", "WARNING"]


def test_a_duplicate_registration_asks_once_to_fence_the_ended_process() -> None:
    """As Apache Kafka's does, until the session is over: others are to lead its partitions meanwhile."""
    broker = ControlledBroker()
    broker.lifecycle.register(REGISTRATION)
    duplicate = BrokerRegistrationResponse(error_code=ErrorCode.DUPLICATE_BROKER_REGISTRATION)
    broker.answer(duplicate, 250)  # the metadata does not say yet who is registered
    broker.lifecycle.predecessor = lambda: 12
    assert broker.answer(duplicate) is REGISTRATION
    told = broker.answer(heartbeat(is_fenced=True), 250)
    assert (told.broker_id, told.broker_epoch, told.want_fence, told.want_shut_down) == (3, 12, True, False)
    assert broker.answer(duplicate, 250) is REGISTRATION
    assert broker.answer(BrokerRegistrationResponse(broker_epoch=40)) is REGISTRATION  # it was told once
    assert broker.lifecycle.epoch == 40


def test_a_broker_that_leaves_waits_for_its_release() -> None:
    broker = running()
    broker.lifecycle.begin_controlled_shutdown()
    assert broker.answer(heartbeat(should_shut_down=False), 50).want_shut_down
    assert not broker.lifecycle.released.done
    broker.answer(heartbeat(should_shut_down=True), 10 * INTERVAL_MS)
    assert broker.lifecycle.released.done
    assert not broker.asked


def test_request_fencing_sets_want_fence_until_it_is_withdrawn() -> None:
    broker = running()
    broker.lifecycle.request_fencing(True)
    assert broker.answer(heartbeat(is_fenced=True), INTERVAL_MS - 1).want_fence
    broker.lifecycle.request_fencing(True)
    assert not broker.asked
    broker.lifecycle.request_fencing(False)
    assert not broker.answer(heartbeat(is_fenced=False)).want_fence


def test_a_broker_does_not_stand_aside_before_its_start_is_over() -> None:
    broker = ControlledBroker()
    broker.lifecycle.register(REGISTRATION)
    broker.answer(BrokerRegistrationResponse(broker_epoch=1))
    broker.lifecycle.request_fencing(True)
    broker.lifecycle.ready()
    broker.answer(heartbeat(is_caught_up=True))
    assert not broker.answer(heartbeat(is_caught_up=True)).want_fence


def test_a_broker_that_never_served_has_nothing_to_hand_over() -> None:
    broker = ControlledBroker()
    broker.lifecycle.begin_controlled_shutdown()
    assert broker.lifecycle.released.done


def test_directory_changes_send_a_heartbeat_at_once() -> None:
    broker = running()
    broker.lifecycle.offline.append(b"d" * 16)
    broker.lifecycle.run_now()
    broker.lifecycle.cordoned = [b"c" * 16]
    broker.lifecycle.run_now()
    first = broker.answer(heartbeat(is_fenced=False))
    assert (first.offline_log_dirs, first.cordoned_log_dirs) == ([b"d" * 16], None)
    assert broker.answer(heartbeat(is_fenced=False)).cordoned_log_dirs == [b"c" * 16]
    assert not broker.asked


def test_a_lost_heartbeat_is_soon_followed_by_another() -> None:
    broker = running()
    broker.schedule.run(INTERVAL_MS)
    assert isinstance(broker.answer(RequestFailure.LOST, 250), BrokerHeartbeatRequest)
    assert len(broker.asked) == 1


def test_a_broker_that_was_replaced_by_a_late_registration_registers_again() -> None:
    broker = ControlledBroker()
    broker.lifecycle.register(REGISTRATION)
    broker.answer(BrokerRegistrationResponse(broker_epoch=40))
    stale = BrokerHeartbeatResponse(error_code=ErrorCode.STALE_BROKER_EPOCH)
    assert isinstance(broker.answer(stale, 250), BrokerHeartbeatRequest)
    broker.lifecycle.replaced = lambda: True  # the metadata says so by now
    assert isinstance(broker.answer(stale, 250), BrokerHeartbeatRequest)
    assert broker.answer(BrokerRegistrationResponse(error_code=ErrorCode.DUPLICATE_BROKER_REGISTRATION), 250) is (
        REGISTRATION
    )
    assert broker.answer(BrokerRegistrationResponse(broker_epoch=50)) is REGISTRATION
    assert broker.answer(heartbeat(is_caught_up=True)).broker_epoch == 50


def test_a_running_broker_that_was_unregistered_registers_again() -> None:
    broker = ControlledBroker()
    broker.lifecycle.register(REGISTRATION)
    broker.answer(BrokerRegistrationResponse(broker_epoch=40))
    stale = BrokerHeartbeatResponse(error_code=ErrorCode.STALE_BROKER_EPOCH)
    broker.lifecycle.is_unregistered = lambda: True
    assert isinstance(broker.answer(stale, 250), BrokerHeartbeatRequest)
    assert broker.answer(BrokerRegistrationResponse(broker_epoch=50)) is REGISTRATION
    assert broker.answer(heartbeat(is_caught_up=True)).broker_epoch == 50


def test_a_broker_that_was_unregistered_ends_without_a_release() -> None:
    broker = running()
    broker.lifecycle.is_unregistered = lambda: True
    broker.lifecycle.begin_controlled_shutdown()
    broker.answer(BrokerHeartbeatResponse(error_code=ErrorCode.STALE_BROKER_EPOCH), INTERVAL_MS)
    assert broker.lifecycle.released.done
    assert not broker.asked


def test_a_running_broker_that_is_fenced_is_soon_heard_again() -> None:
    broker = running()
    broker.schedule.run(INTERVAL_MS)
    broker.answer(heartbeat(is_fenced=True), 250)
    assert isinstance(broker.answer(heartbeat()), BrokerHeartbeatRequest)


def test_a_broker_that_is_alone_needs_no_heartbeats_until_somebody_joins() -> None:
    broker = ControlledBroker()
    broker.alone = True
    broker.lifecycle.resume(5)
    broker.schedule.run(10 * INTERVAL_MS)
    assert not broker.asked
    broker.alone = False
    broker.schedule.run(INTERVAL_MS)
    broker.alone = True  # the other one left, and the session goes on
    broker.answer(heartbeat(is_fenced=False), INTERVAL_MS)
    assert len(broker.asked) == 1


def test_a_broker_that_is_alone_leaves_at_once() -> None:
    broker = ControlledBroker()
    broker.alone = True
    broker.lifecycle.resume(5)
    broker.lifecycle.begin_controlled_shutdown()
    assert broker.lifecycle.released.done
    assert not broker.asked


def test_the_broker_epoch_is_passed_to_its_listener() -> None:
    broker = ControlledBroker()
    epochs: list[int] = []
    broker.lifecycle.on_epoch = epochs.append
    broker.lifecycle.register(REGISTRATION)
    broker.answer(BrokerRegistrationResponse(broker_epoch=40))
    assert epochs == [40]
    assert broker.lifecycle.registered.done


def test_a_heartbeat_confirms_an_unfenced_broker_as_of_its_sending() -> None:
    broker = ControlledBroker()
    broker.lifecycle.resume(5)
    broker.lifecycle.run_now()
    broker.now_ms = 60_000
    broker.answer(heartbeat(is_fenced=False), INTERVAL_MS)
    assert broker.lifecycle.confirmed_ms() == 0
    broker.answer(RequestFailure.TIMED_OUT, INTERVAL_MS)
    assert broker.lifecycle.confirmed_ms() == 0
    broker.answer(heartbeat(is_fenced=True))
    assert broker.lifecycle.confirmed_ms() < 0
