"""A broker's lifecycle in the cluster: registration, heartbeats and controlled shutdown.

    STARTING                     registers, then waits for the metadata up to its registration
    RECOVERY                     caught up but still fenced, until `ready` is called
    RUNNING                      unfenced, except while it asks to be fenced because its disk is full
    PENDING_CONTROLLED_SHUTDOWN  the controller moves its leaderships, then lets it shut down

States and waits are the same as in Kafka.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.base.executors import do_nothing
from moldau.core.base.peer_contact import LONG_AGO_MS
from moldau.core.base.pending import Pending
from moldau.core.net.node_client import ControllerChannel, RequestFailure
from moldau.core.protocol.messages.broker_heartbeat import BrokerHeartbeatRequest, BrokerLoadReport, ReplicaLogEnd
from moldau.core.protocol.messages.broker_registration import BrokerRegistrationRequest

log = logging.getLogger("moldau.server")

CATCH_UP_MS = 10  # heartbeat interval while catching up with the metadata
CONTROLLED_SHUTDOWN_HEARTBEAT_MS = 50
RETRY_MS = 250  # short, so that a restarted broker registers soon after its old session expires


class BrokerLifecycleState(IntEnum):
    """A stage in a broker's lifecycle. The values match Kafka's BrokerState metric."""

    STARTING = 1
    RECOVERY = 2
    RUNNING = 3
    PENDING_CONTROLLED_SHUTDOWN = 6
    SHUTTING_DOWN = 7


class BrokerLifecycleManager:
    """Registers a broker with the controller, sends its heartbeats, and runs its controlled shutdown.

    `later(delay_ms, callback)` schedules a call. `metadata_offset` returns the last offset that this broker has
    applied. `alone` returns whether this node is the only broker and the only voter, which needs no heartbeats.
    """

    def __init__(
        self,
        broker_id: int,
        channel: ControllerChannel,
        later: Callable[[int, Callable[[], None]], None],
        metadata_offset: Callable[[], int],
        interval_ms: int,
        alone: Callable[[], bool],
        now_ms: Callable[[], int],
    ) -> None:
        self.state = BrokerLifecycleState.STARTING
        self.epoch = -1
        self.on_epoch: Callable[[int], None] = do_nothing  # called after each registration
        self.hint: Callable[[], str] = str  # Returns the advice to show if this broker lacks a feature of the cluster.
        self.replaced: Callable[[], bool] = _never  # whether another registration has taken this broker's id
        self.is_unregistered: Callable[[], bool] = _never  # this broker was unregistered
        # Returns the epoch of this broker's previous process, if that process has exited but is still registered.
        self.predecessor: Callable[[], int] = lambda: -1
        # Returns the log ends of this broker's partitions that have no leader.
        self.log_ends: Callable[[], list[ReplicaLogEnd]] = list
        # Returns the load report that has not been sent yet, if any.
        self.loads: Callable[[], list[BrokerLoadReport]] = list
        self.on_duplicate: Callable[[], None] = do_nothing  # called if another running broker has this id
        self.on_removed: Callable[[], None] = do_nothing  # called if the cluster has removed this node
        self.registered: Pending[bool] = Pending()
        self.caught_up: Pending[bool] = Pending()
        self.unfenced: Pending[bool] = Pending()
        self.released: Pending[bool] = Pending()
        self.offline: list[bytes] = []  # the log directories that have failed since startup
        self.cordoned: Sequence[bytes] | None = None
        self._now_ms = now_ms
        self._sent_ms = self._confirmed_ms = LONG_AGO_MS
        self._broker_id = broker_id
        self._channel = channel
        self._later = later
        self._metadata_offset = metadata_offset
        self._interval_ms = interval_ms
        self._registration: BrokerRegistrationRequest | None = None
        self._registers = False  # the next request is the registration
        self._alone = alone
        self._ready = False
        self._want_fence = False
        self._in_flight = False
        self._hurry = False
        self._problem = ""  # why the last request failed
        self._reported = -1  # the epoch of the previous process, once its exit was reported to the controller
        self._turn = 0  # numbers the scheduled heartbeats, so that only the latest one is sent

    # -- called by the broker

    def confirmed_ms(self) -> int:
        """Return the send time of the last accepted heartbeat, or LONG_AGO_MS if it left this broker fenced.

        A single node sends no heartbeats, so it gets the current time.
        """
        return self._now_ms() if self._is_alone() else self._confirmed_ms

    def register(self, registration: BrokerRegistrationRequest) -> None:
        """Send the registration, retrying until a controller accepts it."""
        self._registration = registration
        self._registers = True
        self._send_next()

    def resume(self, epoch: int, registration: BrokerRegistrationRequest | None = None) -> None:
        """Start in RUNNING: this node's own controller has already registered and unfenced the broker."""
        self._registration = registration
        self.epoch = epoch
        self._ready = True
        self.state = BrokerLifecycleState.RUNNING
        self.registered.complete(True)
        self.caught_up.complete(True)
        self.unfenced.complete(True)
        self._schedule(self._interval_ms)

    def ready(self) -> None:
        """Ask to be unfenced: the broker can serve clients."""
        self._ready = True
        self.run_now()

    def request_fencing(self, aside: bool) -> None:
        """Ask to be fenced while running, or withdraw that request."""
        # Only a running broker may ask to be fenced. A starting broker waits to be unfenced. A stopping broker already
        # hands over its partitions.
        aside = aside and self.state is BrokerLifecycleState.RUNNING
        if aside != self._want_fence:
            self._want_fence = aside
            self.run_now()

    def begin_controlled_shutdown(self) -> None:
        """Begin a controlled shutdown. `released` completes when the leaderships have moved."""
        if self.state is BrokerLifecycleState.RUNNING and not self._is_alone():
            self.state = BrokerLifecycleState.PENDING_CONTROLLED_SHUTDOWN
            self.run_now()
        else:
            self.stop()

    def stop(self) -> None:
        self.state = BrokerLifecycleState.SHUTTING_DOWN
        self._turn += 1
        self.released.complete(True)

    def run_now(self) -> None:
        """Send the next heartbeat as soon as possible."""
        if self._in_flight:
            self._hurry = True
        else:
            self._send_next()

    # -- heartbeats

    def _schedule(self, wait_ms: int) -> None:
        """Schedule the next request to the controller, replacing any that is already scheduled."""
        self._turn += 1
        turn = self._turn
        if self._hurry:
            self._hurry = False
            wait_ms = 0
        self._later(wait_ms, lambda: self._send_next() if turn == self._turn else None)

    def _is_alone(self) -> bool:
        """Return whether this is the only node. Once False, the result stays False."""
        if self._alone is not _never and not self._alone():
            self._alone = _never
        return self._alone()

    def _send_next(self) -> None:
        """Send the registration if one is needed, and otherwise a heartbeat. A single node skips heartbeats."""
        introduced = self.epoch >= 0 or self._registration is not None
        if self._in_flight or self.state is BrokerLifecycleState.SHUTTING_DOWN or not introduced:
            return
        if self.epoch >= 0 and self._is_alone():
            self._schedule(self._interval_ms)
            return
        self._in_flight = True
        if self._registers and self._registration is not None:
            self._channel.ask(self._registration, self._on_registration_response, self._interval_ms)
            return
        request = BrokerHeartbeatRequest(
            broker_id=self._broker_id,
            broker_epoch=self.epoch,
            current_metadata_offset=self._metadata_offset(),
            want_fence=self._want_fence or not self._ready,
            want_shut_down=self.state is BrokerLifecycleState.PENDING_CONTROLLED_SHUTDOWN,
            offline_log_dirs=list(self.offline),
            cordoned_log_dirs=None if self.cordoned is None else list(self.cordoned),
            log_ends=self.log_ends() if self._ready else [],
            loads=self.loads(),
        )
        self._sent_ms = self._now_ms()
        self._channel.ask(request, self._on_heartbeat_response, self._interval_ms)

    def _on_registration_response(self, outcome: Any) -> None:
        """Adopt the new broker epoch, retry the registration, or stop if this node was removed."""
        self._in_flight = False
        if not isinstance(outcome, RequestFailure) and outcome.error_code == ErrorCode.BROKER_ID_NOT_REGISTERED:
            self.stop()
            self.on_removed()
            return
        if self._failed("register", outcome):
            self._hurry = False
            if not self._report_predecessor(outcome):
                self._schedule(min(RETRY_MS, self._interval_ms))
            return
        self._registers = False
        self.epoch = outcome.broker_epoch
        log.info("registered as broker %d with epoch %d", self._broker_id, self.epoch)
        self.on_epoch(self.epoch)
        self.registered.complete(True)
        self._schedule(0)

    def _report_predecessor(self, outcome: Any) -> bool:
        """Ask the controller once to fence this broker's dead predecessor. Return whether a request was sent.

        Fencing moves the dead process's leaderships at once. Apache Kafka's controller would otherwise wait for the
        session timeout, and it accepts no new registration until then.
        """
        if isinstance(outcome, RequestFailure) or outcome.error_code != ErrorCode.DUPLICATE_BROKER_REGISTRATION:
            return False
        epoch = self.predecessor()
        if epoch == -1:
            self.on_duplicate()
        if epoch in (-1, self._reported):
            return False
        self._reported = epoch
        self._in_flight = True
        request = BrokerHeartbeatRequest(self._broker_id, epoch, self._metadata_offset(), want_fence=True)
        self._channel.ask(request, self._on_predecessor_response, self._interval_ms)
        return True

    def _on_predecessor_response(self, _outcome: Any) -> None:
        self._in_flight = False
        self._schedule(min(RETRY_MS, self._interval_ms))

    def _on_heartbeat_response(self, outcome: Any) -> None:
        """Advance the lifecycle state and schedule the next heartbeat."""
        self._in_flight = False
        if self._failed("send a heartbeat", outcome):
            self._hurry = False
            if not isinstance(outcome, RequestFailure) and outcome.error_code == ErrorCode.STALE_BROKER_EPOCH:
                self._check_registration()
            self._schedule(min(RETRY_MS, self._interval_ms))
            return
        self._confirmed_ms = LONG_AGO_MS if outcome.is_fenced else self._sent_ms
        if self.state is BrokerLifecycleState.STARTING:
            if outcome.is_caught_up:
                self.state = BrokerLifecycleState.RECOVERY
                self.caught_up.complete(True)
            self._schedule(CATCH_UP_MS)
        elif self.state is BrokerLifecycleState.RECOVERY:
            if not outcome.is_fenced:
                self.state = BrokerLifecycleState.RUNNING
                self.unfenced.complete(True)
            waits = self._ready and self.state is BrokerLifecycleState.RECOVERY
            self._schedule(CATCH_UP_MS if waits else self._interval_ms)
        elif self.state is BrokerLifecycleState.PENDING_CONTROLLED_SHUTDOWN:
            if outcome.should_shut_down:
                self.stop()
            else:
                self._schedule(CONTROLLED_SHUTDOWN_HEARTBEAT_MS)
        else:
            waits = outcome.is_fenced and not self._want_fence
            self._schedule(min(RETRY_MS, self._interval_ms) if waits else self._interval_ms)

    def _check_registration(self) -> None:
        """Register again if this process's registration was replaced, or removed by an operator.

        Two kinds of request can replace the registration: a delayed request from this broker's previous process, and a
        retry from this process whose response was lost. A second node with the same id cannot replace the registration.
        The controller rejects such a node while this broker sends heartbeats.
        """
        if self.state is BrokerLifecycleState.PENDING_CONTROLLED_SHUTDOWN and self.is_unregistered():
            self.stop()  # an unregistered broker has no partitions to hand over
        elif self._registration is None or self._registers:
            return
        elif self.replaced():
            log.warning("the registration of broker %d was replaced: registering again", self._broker_id)
            self._registers = True
        elif self.is_unregistered():
            log.warning("broker %d was unregistered while running: registering again", self._broker_id)
            self._registers = True

    def _failed(self, what: str, outcome: Any) -> bool:
        """Return whether a request failed, and log the cause unless it repeats the previous cause."""
        if isinstance(outcome, RequestFailure):
            problem = f"could not {what}: {outcome.value}"
        elif outcome.error_code:
            problem = f"could not {what}: the controller responded with {ErrorCode(outcome.error_code).name}"
            if outcome.error_code == ErrorCode.UNSUPPORTED_VERSION:
                problem += self.hint()
        else:
            problem = ""
        if problem and problem != self._problem:
            # A timeout before the first registration is normal, because the nodes of a new cluster start one by one.
            if self.epoch < 0 and outcome is RequestFailure.TIMED_OUT:
                log.info("waiting for an active controller")
            else:
                log.warning("%s; trying again", problem)
        self._problem = problem
        return bool(problem)


def _never() -> bool:
    return False
