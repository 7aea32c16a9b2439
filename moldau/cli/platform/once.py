"""`moldau up --once` runs each stage to the end of its input, in the order in which records flow:

1. services with `once = true`, which get `MOLDAU_ONCE=1` and must end by themselves;
2. source connectors;
3. stream programs, in the order of their topics;
4. sink connectors;
5. subscriptions, which run again while their handlers append events;
6. projections;
7. services with `once = "last"`, which never run without `--once`.

The console and other services do not start. A connector or program that a signal stops early runs again, up to five
runs in all. The exit code is 1 if a stage fails, or if the broker or the registry fails five times.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress

from moldau.cli.common.errors import CliError
from moldau.cli.platform.parts.messages import CheckResult, PartKind, StartRequest
from moldau.cli.platform.parts.supervised_part import SupervisedPart
from moldau.cli.platform.supervisor import PlatformSupervisor
from moldau.core.base.errors import MoldauError

_ATTEMPTS = 5  # of a stage whose process, or the broker, was killed


async def run_once(supervisor: PlatformSupervisor) -> None:
    """The broker and the registry are running. Raises CliError if a stage fails."""
    for part in supervisor.of_kind(PartKind.SERVICES):
        if part.spec.values["once"] == "true":
            await _run_stage(supervisor, part, StartRequest())
    workers = supervisor.of_kind(PartKind.CONNECT)
    for part in workers:
        if part.checked.sources:
            await _run_stage(supervisor, part, StartRequest(part.checked.sources))
    await _run_programs(supervisor)
    for part in workers:
        if part.checked.sinks:
            await _run_stage(supervisor, part, StartRequest(part.checked.sinks))
    await _run_subscriptions(supervisor)
    for part in supervisor.of_kind(PartKind.PROJECTIONS):
        await _run_stage(supervisor, part, StartRequest())
    for part in supervisor.of_kind(PartKind.SERVICES):
        if part.spec.values["once"] == "last":
            await _run_stage(supervisor, part, StartRequest())


def in_flow_order(programs: Mapping[str, CheckResult]) -> list[str]:
    """Each program after those that write its input. In a cycle, the order of the file decides."""
    ordered: list[str] = []
    left = dict(programs)
    while left:

        def is_first(name: str) -> bool:
            others = (each for other, each in left.items() if other != name)
            return not any(set(each.outputs) & set(left[name].inputs) for each in others)

        ordered.append(next(filter(is_first, left), next(iter(left))))
        del left[ordered[-1]]
    return ordered


async def _run_programs(supervisor: PlatformSupervisor) -> None:
    """A program runs again if it, or a later one, has written to its input."""
    programs = {part.spec.name: part.checked for part in supervisor.of_kind(PartKind.STREAMS)}
    if not programs:
        return
    from moldau.cli.platform.resources import topic_sizes

    order = in_flow_order(programs)
    due, runs = set(order), dict.fromkeys(order, 0)
    while name := next((each for each in order if each in due), None):
        due.remove(name)
        runs[name] += 1
        if runs[name] > supervisor.platform.file.config.once_runs_max:
            raise CliError(
                f"{name} still has new input after {runs[name] - 1} runs",
                hint="a cycle of programs, or another producer, keeps writing it; once.runs.max in [up] allows more",
            )
        done = [each for each in order if each not in due]
        loops = {topic for each in done for topic in programs[each].inputs} & set(programs[name].outputs)
        before = await asyncio.to_thread(topic_sizes, supervisor.platform.connection, loops)
        await _run_stage(supervisor, supervisor.parts[name], StartRequest())
        after = await asyncio.to_thread(topic_sizes, supervisor.platform.connection, loops)
        due.update(each for each in done if any(before.get(t) != after.get(t) for t in programs[each].inputs))


async def _run_subscriptions(supervisor: PlatformSupervisor) -> None:
    """Handlers and process managers append events, so each runs again if its store has grown since it last began."""
    parts = supervisor.of_kind(PartKind.SUBSCRIPTIONS)
    if not parts:
        return
    from moldau.cli.platform.resources import topic_sizes

    began_at: dict[str, dict[str, int]] = {}
    for _ in range(supervisor.platform.file.config.once_runs_max):
        before = dict(began_at)
        for part in parts:
            size: dict[str, int] = {}
            with suppress(MoldauError):  # the stage itself reports an outage, and may have rights that `up` lacks
                size = await asyncio.to_thread(topic_sizes, supervisor.platform.connection, [part.checked.store])
            if began_at.get(part.spec.name) != size:
                began_at[part.spec.name] = size
                await _run_stage(supervisor, part, StartRequest())
        if began_at == before:
            return
    supervisor.note(
        "warning: subscriptions may have new events left for the next run; once.runs.max in [up] is reached"
    )


async def _run_stage(supervisor: PlatformSupervisor, part: SupervisedPart, request: StartRequest) -> None:
    name = f"{part.spec.name} ({', '.join(request.connectors)})" if request.connectors else part.spec.name
    needed = supervisor.of_kind(PartKind.BROKER, PartKind.REGISTRY)
    for attempt in range(1, _ATTEMPTS + 1):
        await supervisor.wait_for_broker(part)
        processes = [each.process for each in needed]
        await _wait_for_input(supervisor, part, request)
        code = await part.run_to_end(request)
        if code == 0:
            supervisor.note(f"{name} has finished")
            return
        was_disturbed = code < 0 or any(each.exit_code is not None for each in processes)
        if not was_disturbed or attempt == _ATTEMPTS:
            log = supervisor.state.logs / f"{part.spec.name}.log"
            raise CliError(f"{name} failed: {part.error}", hint=f"its output is in {log}")
        supervisor.note(f"{name} has ended: {part.error}; running it again")


async def _wait_for_input(supervisor: PlatformSupervisor, part: SupervisedPart, request: StartRequest) -> None:
    """A stage reads up to the last stable offset, which must include what the stage before it has committed."""
    if not part.checked.inputs or request.connectors == part.checked.sources:
        return
    from confluent_kafka import KafkaException

    from moldau.cli.platform.resources import wait_for_transactions

    # The stage itself reports an outage or a missing right, with the user that it runs as.
    with suppress(MoldauError, KafkaException):
        for topic in await asyncio.to_thread(
            wait_for_transactions, supervisor.platform.connection, part.checked.inputs
        ):
            supervisor.note(f"warning: {topic} has an open transaction; {part.spec.name} stops before its records")
