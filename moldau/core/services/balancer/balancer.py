"""Runs the balancer on the active controller: plans partition moves periodically and starts them.

A plan is normally carried out to its end, because its moves build on each other. Meanwhile, the balancer looks only for
moves that are needed to keep data safe. If it finds any, they replace the running plan.

A plan is dropped when a setting or a broker's state changes. A disabled balancer plans only when its status is
requested.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, Protocol

import msgspec

from moldau.core.base.clock import Clock
from moldau.core.base.decoding import prepared
from moldau.core.base.errors import some_of
from moldau.core.base.executors import DoneCallback
from moldau.core.base.pending import Pending
from moldau.core.metadata.image.metadata_image import BrokerImage
from moldau.core.placement.config import THROTTLE, BalancerConfig
from moldau.core.placement.model import BrokerState
from moldau.core.services.balancer.moves import Moves
from moldau.core.services.balancer.plan_job import PlanResult
from moldau.core.services.balancer.survey import Survey

if TYPE_CHECKING:
    from moldau.core.metadata.controller.quorum_controller import QuorumController

log = logging.getLogger("moldau.balancer")

REPORT_WAIT_MS = 60_000  # a load report that is missing for this long is reported as a problem


class BalancerHost(Protocol):
    """The part of a node's environment that the balancer uses."""

    @property
    def clock(self) -> Clock: ...

    def soon(self, call: Callable[[], None]) -> None: ...

    def run_planner(self, job: bytes, done: DoneCallback) -> None: ...


class Findings(NamedTuple):
    """The outcome of the last planning run. If `pause` is set, it says why no move may start."""

    result: PlanResult = PlanResult()
    pause: str | None = None
    problems: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()


class Balancer:
    """Plans and starts partition moves while this node is the active controller.

    `findings` is None until there is a plan for the current settings and brokers.
    """

    def __init__(self, env: BalancerHost, controller: QuorumController, config: Callable[[], BalancerConfig]) -> None:
        self.config = config()
        self.controller = controller
        self.moves = Moves(controller, env.clock)
        self.states: dict[int, BrokerState] = {}
        self.findings: Findings | None = None
        self.is_active = False
        self._env = env
        self._current_config = config
        self._down_since: dict[tuple[int, int], int] = {}  # by broker id and epoch
        self._unreported_since: dict[int, int] = {}  # when each broker's load report was first missed
        self._due_ms = 0
        self._generation = 0  # incremented to invalidate a planning run in progress
        self._is_planning = False
        self._waiting: list[Pending[bool]] = []

    def tick(self, now_ms: int) -> None:
        """Track the brokers' states and, on the active controller, plan and start moves.

        Standby controllers also record when each broker went down, so that a broker's downtime still counts after a
        failover.
        """
        brokers = self.controller.latest.brokers.values()
        down = ((broker.id, broker.epoch) for broker in brokers if not broker.live)
        self._down_since = {key: self._down_since.get(key, now_ms) for key in down}
        if self.is_active != self.controller.writer.active:
            self._change_role()
        if not self.is_active:
            return
        config = self.config
        self.config = self._current_config()
        states = self.states
        self.states = {broker.id: self._state_of(broker) for broker in brokers}
        if states != self.states or (config is not self.config and config != self.config):
            self._drop_plan()
        self._note_unreported(now_ms)
        self.moves.follow()
        if (self.config.enabled or self._waiting) and now_ms >= self._due_ms and not self._is_planning:
            self._begin_plan(now_ms)
        if self.config.enabled and self.findings is not None and self.findings.pause is None and self.moves.planned:
            self.moves.start(self.config)

    def when_planned(self) -> Pending[bool]:
        """Return a Pending that completes when the balancer's findings are up to date.

        It also completes if planning is not possible.
        """
        result: Pending[bool] = Pending()
        self._waiting = [waiting for waiting in self._waiting if not waiting.done]
        if self.findings is not None and (self.config.enabled or self._env.clock.monotonic_ms() < self._due_ms):
            result.complete(True)
        else:
            self._waiting.append(result)
        return result

    def heal_in_ms(self, broker: BrokerImage) -> int | None:
        """Return the time until a down broker's replicas are moved away, or None if it is running."""
        since_ms = self._down_since.get((broker.id, broker.epoch))
        return (
            None if since_ms is None else max(0, since_ms + self.config.heal_after_ms - self._env.clock.monotonic_ms())
        )

    def unreported(self) -> list[int]:
        """Return the ids of the running brokers whose load is unknown."""
        loads = self.controller.membership.loads
        return [broker.id for broker in self.controller.latest.live_brokers() if loads.of(broker) is None]

    def _note_unreported(self, now_ms: int) -> None:
        """Record the time at which each broker's load report was first missed.

        These times are kept when a plan is dropped. Otherwise, each restart in a rolling upgrade would reset them.
        """
        since = self._unreported_since
        self._unreported_since = {id: since.get(id, now_ms) for id in self.unreported()}

    def _state_of(self, broker: BrokerImage) -> BrokerState:
        if broker.live:
            return BrokerState.ACTIVE if broker.accepts_new_replicas else BrokerState.CORDONED
        return BrokerState.DOWN if self.heal_in_ms(broker) else BrokerState.GONE

    def _change_role(self) -> None:
        """Reset the balancer when this node becomes, or stops being, the active controller."""
        self.is_active = not self.is_active
        self._drop_plan()
        self.moves.forget()
        self._unreported_since.clear()
        if self.is_active:
            self.moves.adopt(self.controller.latest)
        else:
            self._release_waiting()

    def _drop_plan(self) -> None:
        """Discard the planned partition moves, so that the balancer plans again at its next opportunity."""
        self._generation += 1
        self._due_ms = self._env.clock.monotonic_ms()
        self.findings = None
        self.moves.planned.clear()

    def _release_waiting(self) -> None:
        waiting = self._waiting
        self._waiting = []
        for result in waiting:
            result.complete(True)

    # Planning

    def _begin_plan(self, now_ms: int) -> None:
        """Start a planning run once all running brokers have reported their load."""
        controller = self.controller
        image = self.controller.latest
        if unreported := self._unreported_since:
            if now_ms >= min(unreported.values()) + REPORT_WAIT_MS:
                names = some_of([str(id) for id in unreported])
                self._finish(Findings(pause=f"broker {names} reports no load; it may run Kafka or an older Moldau"))
            return
        self._is_planning, self._due_ms = True, now_ms + self.config.interval_ms
        reports = {
            id: report for id, broker in image.brokers.items() if (report := controller.membership.loads.of(broker))
        }
        factors = {name: topic.replication_factor for name, topic in controller.settings.internal_topics.items()}
        side_by_side = controller.settings.side_by_side
        wall_ms = self._env.clock.wall_ms()
        survey = Survey(image, self.config, self.states, reports, factors, side_by_side, wall_ms)
        self._scan(self._generation, survey, survey.scan())

    def _scan(self, generation: int, survey: Survey, slices: Iterator[None]) -> None:
        """Scan one slice of the partitions per loop iteration, and run the planner after the last slice."""
        self._is_planning = False  # cleared first, so that an exception in the scan does not leave it set
        if generation != self._generation:
            return
        is_scanned = next(slices, True)
        self._is_planning = True
        if not is_scanned:
            self._env.soon(partial(self._scan, generation, survey, slices))
            return
        is_continuing = bool(self.config.enabled and self.moves.planned and self.findings and not self.findings.pause)
        planned = partial(self._planned, generation, survey, is_continuing)
        # With a single node there is nothing to move, so do not start the planner process.
        if len(survey.holders | survey.states.keys()) < 2:
            planned(msgspec.msgpack.encode(PlanResult()), None)
        else:
            self._env.run_planner(survey.job(evens_out=not is_continuing), planned)

    def _planned(
        self, generation: int, survey: Survey, is_continuing: bool, encoded: bytes, failure: BaseException | None
    ) -> None:
        """Queue the moves that the planner returned and record its problems. Ignore an outdated result."""
        self._is_planning = False
        if generation != self._generation:
            return
        if failure is not None:
            self.moves.planned.clear()
            self._finish(Findings(problems=(f"planning has failed: {failure}",)))
            return
        result = msgspec.msgpack.decode(encoded, type=prepared(PlanResult))
        pause = survey.pause()
        problems = [*survey.problems(), *result.plan.impossible, *result.plan.warnings]
        if stalled := [f"{topic}-{index}" for topic, index in self.moves.stalled()]:
            problems.append(
                f"these moves make no progress: {some_of(stalled)}. Check their brokers, or raise {THROTTLE}"
            )
        if is_continuing and not result.plan.moves and self.findings is not None:
            result = self.findings.result
        else:
            self.moves.planned.clear()
            self.moves.planned.extend(result.plan.moves)
        if self.config.enabled and pause is None:
            self.moves.cancel_hopeless(self.states)
        self._finish(Findings(result, pause, tuple(problems), tuple(survey.notes())))

    def _finish(self, findings: Findings) -> None:
        """Publish the outcome of a planning run, log new problems, and wake the callers that wait for it."""
        before = self.findings or Findings()
        self.findings = findings
        if self.config.enabled:
            if findings.pause not in (None, before.pause):
                log.warning("the balancer is paused: %s", findings.pause)
            for problem in set(findings.problems).difference(before.problems):
                log.warning("%s", problem)
        self._release_waiting()
