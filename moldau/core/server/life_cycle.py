"""A broker's standing in its cluster: registered, caught up, unfenced, released.

    STARTING    registers, then waits until it has the metadata up to its registration
    RECOVERY    caught up, still fenced: nobody is sent to it; `ready` asks for an end of that
    RUNNING     unfenced; heartbeats keep it so, except while it stands aside
    LEAVING     the controller gives its partitions to others, then releases it

These are the states and waits of Kafka's brokers. Never here: where the controller is, and sockets.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.net.links import ControllerChannel, LinkFailure
from moldau.core.protocol.messages.broker_heartbeat import BrokerHeartbeatRequest
from moldau.core.protocol.messages.broker_registration import BrokerRegistrationRequest

log = logging.getLogger("moldau.server")

CATCH_UP_MS = 10  # between heartbeats while the metadata is still coming
RELEASE_MS = 50
REGISTER_AGAIN_MS = 250  # a broker that was killed must wait for its old session to end, but not for longer


class State(IntEnum):
    """The numbers that Kafka's metric BrokerState has for them."""

    STARTING = 1
    RECOVERY = 2
    RUNNING = 3
    LEAVING = 6
    RELEASED = 7


class LifeCycle:
    """`later` calls something after so many milliseconds; `metadata_offset` is the last offset that this broker has.

    `alone`: there is no other broker, and this very node decides: who could miss the heartbeats, ends with them.
    """

    def __init__(
        self,
        broker_id: int,
        channel: ControllerChannel,
        later: Callable[[int, Callable[[], None]], None],
        metadata_offset: Callable[[], int],
        interval_ms: int,
        alone: Callable[[], bool],
    ) -> None:
        self.state = State.STARTING
        self.epoch = -1
        self.on_epoch: Callable[[int], None] = _nobody  # hears of each registration
        self.hint: Callable[[], str] = str  # what to do where the cluster has features that this broker lacks
        self.replaced: Callable[[], bool] = _never  # a registration that this process does not know has its id
        self.forgotten: Callable[[], bool] = _never  # the metadata says nothing of this broker any more
        self.predecessor: Callable[[], int] = _no_epoch  # of an ended process of this broker that is still registered
        self.registered: Pending[bool] = Pending()
        self.caught_up: Pending[bool] = Pending()
        self.unfenced: Pending[bool] = Pending()
        self.released: Pending[bool] = Pending()
        self.offline: list[bytes] = []  # directories that failed while it ran
        self.cordoned: Sequence[bytes] | None = None
        self._broker_id = broker_id
        self._channel = channel
        self._later = later
        self._metadata_offset = metadata_offset
        self._interval_ms = interval_ms
        self._registration: BrokerRegistrationRequest | None = None
        self._registers = False  # the next request is the registration
        self._alone = alone
        self._ready = False
        self._aside = False
        self._under_way = False
        self._hurry = False
        self._problem = ""  # why the last request failed
        self._reported = -1  # the predecessor of which the controller was told
        self._turn = 0  # which of the planned heartbeats counts: the newest

    # -- what the broker wants

    def register(self, registration: BrokerRegistrationRequest) -> None:
        """Begin: the broker process introduces itself, until a controller takes it."""
        self._registration = registration
        self._registers = True
        self._communicate()

    def resume(self, epoch: int, registration: BrokerRegistrationRequest | None = None) -> None:
        """The controller of this very node has registered and unfenced it already."""
        self._registration = registration
        self.epoch = epoch
        self._ready = True
        self.state = State.RUNNING
        self.registered.complete(True)
        self.caught_up.complete(True)
        self.unfenced.complete(True)
        self._plan(self._interval_ms)

    def ready(self) -> None:
        """It serves: clients may be sent to it."""
        self._ready = True
        self.hurry()

    def stand_aside(self, aside: bool) -> None:
        """Be fenced while it runs, or no longer."""
        aside = aside and self.state is State.RUNNING  # a start waits to be unfenced, and a stop hands over in order
        if aside != self._aside:
            self._aside = aside
            self.hurry()

    def leave(self) -> None:
        """Have its partitions led by others; `released` is completed when they are."""
        if self.state is State.RUNNING and not self._is_alone():
            self.state = State.LEAVING
            self.hurry()
        else:
            self.stop()

    def stop(self) -> None:
        """No more heartbeats."""
        self.state = State.RELEASED
        self._turn += 1
        self.released.complete(True)

    def hurry(self) -> None:
        """Something is to be said now, not at the next heartbeat."""
        if self._under_way:
            self._hurry = True
        else:
            self._communicate()

    # -- heartbeats

    def _plan(self, wait_ms: int) -> None:
        self._turn += 1
        turn = self._turn
        if self._hurry:
            self._hurry = False
            wait_ms = 0
        self._later(wait_ms, lambda: self._communicate() if turn == self._turn else None)

    def _is_alone(self) -> bool:
        """Once somebody counts on the heartbeats they go on."""
        if self._alone is not _never and not self._alone():
            self._alone = _never
        return self._alone()

    def _communicate(self) -> None:
        introduced = self.epoch >= 0 or self._registration is not None
        if self._under_way or self.state is State.RELEASED or not introduced:
            return
        if self.epoch >= 0 and self._is_alone():
            self._plan(self._interval_ms)
            return
        self._under_way = True
        if self._registers and self._registration is not None:
            self._channel.ask(self._registration, self._heard_registration, self._interval_ms)
            return
        request = BrokerHeartbeatRequest(
            broker_id=self._broker_id,
            broker_epoch=self.epoch,
            current_metadata_offset=self._metadata_offset(),
            want_fence=self._aside or not self._ready,
            want_shut_down=self.state is State.LEAVING,
            offline_log_dirs=list(self.offline),
            cordoned_log_dirs=None if self.cordoned is None else list(self.cordoned),
        )
        self._channel.ask(request, self._heard_heartbeat, self._interval_ms)

    def _heard_registration(self, outcome: Any) -> None:
        self._under_way = False
        if self._failed("register", outcome):
            self._hurry = False
            if not self._report_predecessor(outcome):
                self._plan(min(REGISTER_AGAIN_MS, self._interval_ms))
            return
        self._registers = False
        self.epoch = outcome.broker_epoch
        log.info("registered as broker %d with epoch %d", self._broker_id, self.epoch)
        self.on_epoch(self.epoch)
        self.registered.complete(True)
        self._plan(0)

    def _report_predecessor(self, outcome: Any) -> bool:
        """Tell the controller, once, that the registered process has ended: others lead what that led.

        Apache Kafka's would find out only when its session is over, and takes no new registration before.
        """
        if isinstance(outcome, LinkFailure) or outcome.error_code != ErrorCode.DUPLICATE_BROKER_REGISTRATION:
            return False
        epoch = self.predecessor()
        if epoch in (-1, self._reported):
            return False
        self._reported = epoch
        self._under_way = True
        request = BrokerHeartbeatRequest(self._broker_id, epoch, self._metadata_offset(), want_fence=True)
        self._channel.ask(request, self._heard_of_predecessor, self._interval_ms)
        return True

    def _heard_of_predecessor(self, _outcome: Any) -> None:
        self._under_way = False
        self._plan(min(REGISTER_AGAIN_MS, self._interval_ms))

    def _heard_heartbeat(self, outcome: Any) -> None:
        self._under_way = False
        if self._failed("send a heartbeat", outcome):
            self._hurry = False
            if not isinstance(outcome, LinkFailure) and outcome.error_code == ErrorCode.STALE_BROKER_EPOCH:
                self._look_for_registration()
            self._plan(min(REGISTER_AGAIN_MS, self._interval_ms))
            return
        if self.state is State.STARTING:
            if outcome.is_caught_up:
                self.state = State.RECOVERY
                self.caught_up.complete(True)
            self._plan(CATCH_UP_MS)
        elif self.state is State.RECOVERY:
            if not outcome.is_fenced:
                self.state = State.RUNNING
                self.unfenced.complete(True)
            self._plan(CATCH_UP_MS if self._ready and self.state is State.RECOVERY else self._interval_ms)
        elif self.state is State.LEAVING:
            if outcome.should_shut_down:
                self.stop()
            else:
                self._plan(RELEASE_MS)
        else:
            waits = outcome.is_fenced and not self._aside
            self._plan(min(REGISTER_AGAIN_MS, self._interval_ms) if waits else self._interval_ms)

    def _look_for_registration(self) -> None:
        """Register again where another request replaced this process's registration, or an operator removed it.

        The request of an ended process may have come late, and behind it a repeated one of this process, whose answer
        nobody waits for any more. The controller refuses to replace a process that it hears: then there are two with
        one id.
        """
        if self.state is State.LEAVING and self.forgotten():
            self.stop()  # it has nothing to hand over
        elif self._registration is None or self._registers:
            return
        elif self.replaced():
            log.warning("the registration of broker %d was replaced: registering again", self._broker_id)
            self._registers = True
        elif self.forgotten():
            log.warning("broker %d was unregistered while it runs: registering again", self._broker_id)
            self._registers = True

    def _failed(self, what: str, outcome: Any) -> bool:
        """Whether there is no answer, or a refusal. The log says why once, however often it is tried again."""
        if isinstance(outcome, LinkFailure):
            problem = f"could not {what}: {outcome.value}"
        elif outcome.error_code:
            problem = f"could not {what}: the controller answers {ErrorCode(outcome.error_code).name}"
            if outcome.error_code == ErrorCode.UNSUPPORTED_VERSION:
                problem += self.hint()
        else:
            problem = ""
        if problem and problem != self._problem:
            log.warning("%s; trying again", problem)
        self._problem = problem
        return bool(problem)


def _never() -> bool:
    return False


def _no_epoch() -> int:
    return -1


def _nobody(epoch: int) -> None:
    """Nobody wants to know."""
