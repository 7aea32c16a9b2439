"""Defines `ProcessManager`, which reacts to events and timeouts with commands, and keeps a state per process.

A process is one instance of a workflow, such as one order. Handling one event or timeout, with all its commands, is
called a step. A process gets its events one at a time. Events of the same partition arrive in order, but events of
different partitions may arrive in any order.

An event is parked (set aside) if its handler keeps failing. The timeouts of its process then wait. Later events for
that process wait too, if they are in the same partition.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from typing import TypeVar, Unpack
from uuid import UUID

from moldau.client.errors import NotFound
from moldau.eventstore.store import Store
from moldau.eventstore.subscriptions.options import OptionArguments
from moldau.eventstore.subscriptions.parking import opened_sibling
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
    """Reacts to events and timeouts with commands, and keeps a state for each process, such as an order.

    Each event, timeout and command takes effect once. But a handler may be called again, so it must depend only on its
    arguments, and change only its process. Retries and parking work as in a `Subscription`.

    Args:
        name: The name of the process manager. It has 1 to 100 letters, digits, dots, dashes or underscores. Programs
            that use the same name share the store's partitions, through a consumer group.
        state: The type of a process's state: `dict`, or a struct, dataclass or pydantic model whose fields all have
            defaults.
        **options: The options of `Subscription`. Here, `concurrency` and `hold_stream` apply to processes instead of
            streams. `keep_finished` (default 86,400) is how many seconds a finished process's earlier states are kept.

    Raises:
        ValueError: The name or an option's value is not valid.
        TypeError: An option is unknown, or the state cannot be created without arguments, or cannot be stored.

    Example:
        Pay a bonus 30 days after an account's latest deposit:

        >>> from datetime import timedelta
        >>> from moldau.eventstore.testing import given, stream
        >>> bonuses = ProcessManager("bonuses")
        >>> @bonuses.on(Deposited)
        ... def deposited(process, recorded):
        ...     process.set_timeout("bonus", timedelta(days=30))
        >>> @bonuses.on_timeout("bonus")
        ... def pay_bonus(process):
        ...     process.send(accounts, process.id, Deposit(1))
        ...     process.finish()
        >>> scenario = given(bonuses, stream("acc-1", Deposited(10))).when_time_passes(timedelta(days=30))
        >>> [(sent.stream, sent.command) for sent in scenario.commands]
        [('acc-1', Deposit(amount=1))]
    """

    kind = "process manager"

    def __init__(self, name: str, state: type[S] = dict, **options: Unpack[OptionArguments]) -> None:  # type: ignore[assignment]
        Subscriber.__init__(self, name, **options)
        ProcessRules.__init__(self, state)
        self._event_types = self.event_rules

    def on(self, *events: type, correlate: Correlate | None = None) -> Callable[[H], H]:
        """Register the decorated function as the handler of some event types.

        It is called as `handler(process, recorded)`, must be synchronous, and returns nothing. The first event with a
        process id starts that process.

        Args:
            *events: The event types that the function handles.
            correlate: A function that takes the `Recorded` and returns the id of its process, or None to skip the
                event. By default, the id is the name of the event's stream.

        Returns:
            A decorator, which returns the function unchanged.

        Raises:
            ValueError: One of the types already has a handler.
            TypeError: No type is given, or a function is async.
        """
        self._check_new_types(events, self.event_rules)
        if correlate is not None:
            require_sync(correlate, "correlate")
        return self._registering(lambda it: self.event_rules.update(dict.fromkeys(events, EventRule(it, correlate))))

    def on_timeout(self, name: str) -> Callable[[H], H]:
        """Register the decorated function as the handler of a timeout.

        It is called as `handler(process)`, must be synchronous, and returns nothing.

        Args:
            name: The name that handlers pass to `Process.set_timeout`.

        Returns:
            A decorator, which returns the function unchanged.

        Raises:
            ValueError: The timeout already has a handler.
            TypeError: The name is empty, or the function is async.
        """
        if not isinstance(name, str) or not name:
            raise TypeError(f'process manager {self.name}: name the timeout, as in @manager.on_timeout("payment")')
        if name in self.timeout_rules:
            raise ValueError(f"process manager {self.name}: the timeout {name!r} already has a handler")
        return self._registering(lambda it: self.timeout_rules.update({name: it}))

    def on_rejected(self, *commands: type, errors: Errors = Exception) -> Callable[[H], H]:
        """Register the decorated function as the handler of rejected commands.

        It is called as `handler(process, rejection)` when a decider rejects a command. It gets a `Rejection`, must be
        synchronous, and returns nothing. Without such a handler, the command is retried, and then its event is parked.

        Args:
            *commands: The command types that the function handles.
            errors: The exceptions of `decide` that count as rejections: a class or a tuple. By default, all count.

        Returns:
            A decorator, which returns the function unchanged.

        Raises:
            ValueError: One of the types already has a handler.
            TypeError: No type is given, or the function is async.
        """
        self._check_new_types(commands, self.rejection_rules)
        rules = self.rejection_rules
        return self._registering(lambda it: rules.update(dict.fromkeys(commands, RejectionRule(it, errors))))

    def _registering(self, add: Callable[[Callable[..., object]], None]) -> Callable[[H], H]:
        """Return a decorator that requires a synchronous handler and passes it to `add`."""

        def register(handler: H) -> H:
            require_sync(handler, f"a handler of process manager {self.name}")
            add(handler)
            return handler

        return register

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
        """Deliver the store's events and the due timeouts to the handlers, until the task is cancelled.

        It retries while the cluster or key database is unavailable.

        Args:
            store: An open `Store`. With a `SyncStore`, pass this method to its `run` or `start`.
            targets: The other open stores to which handlers send commands.
            once: Whether to return after handling the events that already exist and the timeouts that are already due.
            skip_deleted: Whether to log a warning and continue if unhandled events were deleted, or if a topic was
                recreated. After a restore, handling resumes at the last checkpoint before the loss.
            status: The status that `moldau eventstore subscribe` serves over HTTP. Other callers omit it.
            clock: A function that returns the current time, for tests of timeouts.

        Raises:
            EventsDeleted: Unhandled or parked events were deleted, and `skip_deleted` is false.
            EventsLost: Records that were read or written no longer exist, for example after a restore.
            StoreError: A topic was recreated, and `skip_deleted` is false.
            ValueError: There is no event handler, or a handled type is not in the store's `events`.
        """
        self.check_types(store)
        store.parts.require_open()
        others = {target.topic: target for target in targets}
        for target in others.values():
            target.parts.require_open()
        sender = CommandSender(store, others)
        async with opened_sibling(store.parts.log, PROCESSES_SUFFIX) as log:
            steps = ProcessSteps(self.name, self, store.parts, log, sender, clock)
            await self._run(
                store.parts,
                lambda worker: ProcessPartition(steps, worker),
                once=once,
                skip_deleted=skip_deleted,
                status=status,
                is_private=sender.is_private,
                steps_id=log.identity,
                basis=steps.basis,
                process_id=self.process_id,
            )

    async def load(self, store: Store, id: str | UUID) -> Process[S] | None:
        """Return a process as it is stored, or None if it has not started.

        Args:
            store: The open store whose events are handled.
            id: The id of the process.

        Raises:
            EventsLost: The process depends on lost events, and has not been repaired yet.
            EventsDeleted: The state cannot be rebuilt, because the necessary records were deleted.
            StoreError: The state cannot be rebuilt, because upcasters or rejected commands have changed.
        """
        store.parts.require_open()
        try:
            async with opened_sibling(store.parts.log, PROCESSES_SUFFIX, create=False) as log:
                steps = ProcessSteps(self.name, self, store.parts, log, sender=CommandSender(store, {}), clock=_now)
                return await steps.load(text_of(id, "id"))
        except NotFound:
            return None
