"""Sets, reports and removes the replication throttle of `moldau reassign`.

The throttle consists of Kafka's settings `*.replication.throttled.replicas` on topics and
`*.replication.throttled.rate` on brokers. Brokers never remove these settings, so the commands do that when the moves
have ended. A leftover throttle would slow down a replica that has to catch up later.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from decimal import Decimal
from typing import Any

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.options import connection_options
from moldau.cli.common.output import message
from moldau.client.admin.metadata import all_topics
from moldau.client.config import Connection
from moldau.client.diagnostics.balancer_copies import NO_COPIES, read_copies
from moldau.client.errors import Unreachable, suppress_codes
from moldau.client.model import PartitionKey
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.reassignment import throttle as throttling
from moldau.client.reassignment.reassignments import PartitionReassignment, list_reassignments
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.base.options import LONG_MAX
from moldau.core.placement.config import THROTTLE

POLL_S = 0.5
OFF = "off"
HINT_WAIT = "`moldau reassign wait` removes the throttle when the moves have ended"
_RATE = re.compile(r"([0-9]{1,19}(?:\.[0-9]{1,9})?) ?(?:([kKMG])(i?))?B?(?:/s)?")
_RETRIABLE = (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NOT_CONTROLLER)


class ByteRateParam(click.ParamType):
    """A click parameter for bytes per second, such as 50MB. `Mb` is rejected, because it may mean megabits."""

    name = "RATE"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        rate = 0
        if match := _RATE.fullmatch(str(value)):
            number, prefix, binary = match.groups()
            rate = int(Decimal(number) * (1024 if binary else 1000) ** " KMG".index((prefix or " ").upper()))
        if not 0 < rate < LONG_MAX:
            self.fail(f"{value!r} is not a rate: give bytes per second, such as 500000, 50MB or 1GiB", param, ctx)
        return rate


RATE = ByteRateParam()


@click.command()
@click.argument("rate", metavar="RATE|off")
@connection_options
def throttle(connection: Connection, rate: str) -> None:
    """Change or remove the throttle of running reassignments.

    RATE is bytes per second per broker, such as 50MB.

    The units are kB, MB, GB, KiB, MiB and GiB; `off` removes the throttle. The rate limits what each broker sends, and
    what it receives, for all throttled replicas together. Replicas that are in sync are never throttled. A reassignment
    finishes only if the rate exceeds the produce rate of its partitions.
    """
    if rate == OFF:
        if not release(connection, lambda _: True):
            message("no partition is throttled")
        return
    limit = RATE.convert(rate, None, None)
    moves = _operators_moves(connection, lambda _: True)
    if not moves:
        hint = "`moldau reassign apply --throttle RATE` starts moves with a throttle"
        raise CliError("no manual reassignment is copying a partition", code=Exit.NOT_FOUND, hint=hint)
    _set(connection, moves, limit)
    message(HINT_WAIT)


@click.command()
@connection_options
def wait(connection: Connection) -> None:
    """Wait for all reassignments, then remove the throttle.

    Run this after `apply --no-wait` or Ctrl-C. Brokers never remove a throttle themselves, and a leftover throttle
    slows replicas that must catch up later. `reassign status` warns about such throttles.
    """
    wait_and_release(connection, None)


def throttle_plan(connection: Connection, targets: Mapping[PartitionKey, Sequence[int]], rate: int) -> None:
    """Throttle the moves of a plan. Call this before they start, so that nothing is copied at full speed."""
    adding = {(move.topic, move.partition): move.adding for move in list_reassignments(connection)}
    with BrokerPool(connection) as brokers:
        replicas = {(name, p.id): p.replicas for name, topic in all_topics(brokers).items() for p in topic.partitions}
    current = {key: [id for id in ids if id not in adding.get(key, ())] for key, ids in replicas.items()}
    _set(connection, throttling.planned_moves(current, targets), rate)


def throttle_moves_off(connection: Connection, node: int, rate: int) -> None:
    """Set the throttle of the running moves that remove replicas from a node."""
    if moves := _operators_moves(connection, lambda move: node in move.removing):
        _set(connection, moves, rate)


def _operators_moves(
    connection: Connection, selected: Callable[[PartitionReassignment], bool]
) -> list[PartitionReassignment]:
    """Return the selected reassignments that are copying data and were started by an operator.

    The balancer's moves have their own throttle, so they are left out with a warning.
    """
    moves = [move for move in list_reassignments(connection) if move.adding and selected(move)]
    copies = read_copies(connection) if moves else NO_COPIES
    manual = [move for move in moves if (move.topic, move.partition) not in copies]
    if len(manual) < len(moves):
        message(
            f"warning: {len(moves) - len(manual)} moves were started by the balancer and keep their rate; to change "
            f"that rate, run `moldau cluster alter --default --set {THROTTLE}=BYTES`"
        )
    return manual


def _set(connection: Connection, moves: Sequence[PartitionReassignment], rate: int) -> None:
    """Throttle the moves to `rate` bytes per second per broker, and print the outcome."""
    with BrokerPool(connection) as brokers:
        unreachable = throttling.set_throttle(brokers, moves, rate, connection.timeout_s)
    for id in unreachable:
        message(f"warning: broker {id} does not respond and did not get the rate; `moldau reassign throttle` sets it")
    message(f"{sum(bool(move.adding) for move in moves)} partitions are throttled to {rate:,} bytes/s per broker")


def release(connection: Connection, is_finished: Callable[[PartitionKey], bool]) -> bool:
    """Remove the throttle of finished partitions, and return whether any of them was throttled."""
    with BrokerPool(connection) as brokers:
        released = throttling.remove_throttle(brokers, is_finished, connection.timeout_s)
    if released:
        message(f"removed the throttle of {len(released)} partitions")
    return bool(released)


def release_idle(connection: Connection, selected: Callable[[PartitionKey], bool]) -> None:
    """Remove the throttle of the selected partitions that are not being moved."""
    moving = _moving(connection)
    release(connection, lambda key: selected(key) and key not in moving)


def wait_and_release(connection: Connection, keys: Collection[PartitionKey] | None) -> None:
    """Wait until these partitions have moved, and remove their throttle. None selects all partitions."""

    def selected(key: PartitionKey) -> bool:
        return keys is None or key in keys

    try:
        left = sum(map(selected, _moving(connection)))
        reported = ""
        while left:
            time.sleep(POLL_S)
            try:
                left = sum(map(selected, _moving(connection)))
                state = f"{left} partitions are still being moved"
            except (Unreachable, KafkaError) as error:  # keep waiting during broker restarts and elections
                if isinstance(error, KafkaError) and error.code not in _RETRIABLE:
                    raise
                state = f"{error}: trying again"
            if left and state != reported:
                message(reported := state)
        message("the moves have ended")
        release_idle(connection, selected)
    except KeyboardInterrupt:
        message(f"\nthe moves continue; {HINT_WAIT}")
        raise


def report_throttle(connection: Connection, moves: Sequence[PartitionReassignment]) -> None:
    """Print the throttle rate, and warn about throttled partitions that are no longer being reassigned."""
    with BrokerPool(connection) as brokers:
        throttled = throttling.partitions_of(throttling.replica_lists(brokers))
        rates: set[int] = set()
        with suppress_codes(KafkaError, ErrorCode.CLUSTER_AUTHORIZATION_FAILED):
            rates = throttling.rates(brokers) if throttled else set()
    moving = {(move.topic, move.partition) for move in moves}
    if active := throttled & moving:
        shown = f" to {' or '.join(f'{rate:,}' for rate in sorted(rates))} bytes/s per broker" if rates else ""
        message(f"{len(active)} partitions are throttled{shown}")
    if idle := throttled - moving:
        message(f"warning: {len(idle)} partitions are throttled but not being moved; {HINT_WAIT}")


def _moving(connection: Connection) -> set[PartitionKey]:
    """Return the partitions that are being reassigned."""
    return {(move.topic, move.partition) for move in list_reassignments(connection)}
