"""Process managers: pure handlers that react to events and timeouts with commands, and keep a state per process.

payments = ProcessManager("payments")

@payments.on(OrderPlaced)
def placed(process, recorded):
    process.set_timeout("payment", timedelta(minutes=15))

@payments.on_timeout("payment")
def expired(process):
    process.send(orders, process.id, CancelOrder())
    process.finish()

await payments.run(store)
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from datetime import UTC, datetime
from typing import Any, TypeVar, Unpack
from uuid import UUID

from moldau.client.errors import NotFound
from moldau.eventstore.store import Store
from moldau.eventstore.subscriptions.options import OptionArguments
from moldau.eventstore.subscriptions.parking import opened_sibling
from moldau.eventstore.subscriptions.partition import PartitionWorker
from moldau.eventstore.subscriptions.processes.commands import CommandSender
from moldau.eventstore.subscriptions.processes.process import Process
from moldau.eventstore.subscriptions.processes.rules import Correlate, Errors, EventRule, ProcessRules, RejectionRule
from moldau.eventstore.subscriptions.processes.step_log import PROCESSES_SUFFIX
from moldau.eventstore.subscriptions.processes.steps import ProcessSteps
from moldau.eventstore.subscriptions.processes.timeouts import ProcessPartition
from moldau.eventstore.subscriptions.runner import Subscriber
from moldau.eventstore.subscriptions.status import SubscriptionStatus
from moldau.eventstore.writing.arguments import text_of
from moldau.worker.user_code import require_sync

S = TypeVar("S")
H = TypeVar("H", bound=Callable[..., None])


def _now() -> datetime:
    return datetime.now(UTC)


class ProcessManager(Subscriber, ProcessRules[S]):
    """`state`: a struct, dataclass or pydantic model whose fields have defaults. The options are a subscription's.

    Handlers may run again for the same step, so they must depend only on their arguments, and have no other effects.
    """

    kind = "process manager"

    def __init__(self, name: str, state: type[S] = dict, **options: Unpack[OptionArguments]) -> None:  # type: ignore[assignment]
        Subscriber.__init__(self, name, **options)
        ProcessRules.__init__(self, state)

    def on(self, *events: type, correlate: Correlate | None = None) -> Callable[[H], H]:
        """Register the decorated function `(process, recorded)` for these event types.

        `correlate(recorded)` returns the id of the event's process, or None to skip it. The default is its stream.
        """
        self._check_new_types(events, self.event_rules)
        if correlate is not None:
            require_sync(correlate, "correlate")
        return self._registering(lambda it: self.event_rules.update(dict.fromkeys(events, EventRule(it, correlate))))

    def on_timeout(self, name: str) -> Callable[[H], H]:
        """Register the decorated function `(process)` for the timeout of this name."""
        if not isinstance(name, str) or not name:
            raise TypeError(f'process manager {self.name}: name the timeout, as in @it.on_timeout("payment")')
        if name in self.timeout_rules:
            raise ValueError(f"process manager {self.name}: the timeout {name!r} already has a handler")
        return self._registering(lambda it: self.timeout_rules.update({name: it}))

    def on_rejected(self, *commands: type, errors: Errors = Exception) -> Callable[[H], H]:
        """Register the decorated function `(process, rejection)` for commands whose `decide` raises one of `errors`."""
        self._check_new_types(commands, self.rejection_rules)
        rules = self.rejection_rules
        return self._registering(lambda it: rules.update(dict.fromkeys(commands, RejectionRule(it, errors))))

    def _registering(self, add: Callable[[Callable[..., object]], None]) -> Callable[[H], H]:
        def register(handler: H) -> H:
            require_sync(handler, f"a handler of process manager {self.name}")
            add(handler)
            return handler

        return register

    def _event_types(self) -> Collection[type]:
        return self.event_rules

    async def run(
        self,
        store: Store,
        *,
        targets: Iterable[Store] = (),
        once: bool = False,
        skip_deleted: bool = False,
        status: SubscriptionStatus | None = None,
        clock: Callable[[], datetime] = _now,
    ) -> None:
        """As `Subscription.run`. `once` also fires the timeouts that are due when it starts.

        `targets`: the other open stores to which commands are sent. `clock`: the time, for tests of timeouts.
        """
        self.check_types(store)
        store.parts.require_open()
        others = {each.topic: each for each in targets}
        for each in others.values():
            each.parts.require_open()
        sender = CommandSender(store, others)
        async with opened_sibling(store.parts.log, PROCESSES_SUFFIX) as log:
            steps = ProcessSteps(self.name, self, store.parts, log, sender, clock)

            def factory(worker: PartitionWorker) -> tuple[ProcessPartition, ProcessPartition]:
                partition = ProcessPartition(steps, worker)
                return partition, partition

            await self._run(
                store.parts,
                factory,
                once=once,
                skip_deleted=skip_deleted,
                status=status,
                is_private=sender.is_private,
                steps_id=log.identity,
            )

    async def load(self, store: Store, id: str | UUID) -> Process[S] | None:
        """A process as it is stored; None if it has not started."""
        store.parts.require_open()
        try:
            async with opened_sibling(store.parts.log, PROCESSES_SUFFIX, create=False) as log:
                steps = ProcessSteps(self.name, self, store.parts, log, CommandSender(store, {}), _now)
                found: Process[Any] | None = await steps.load(text_of(id, "id"))
                return found
        except NotFound:
            return None
