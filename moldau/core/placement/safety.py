"""Plans the moves that keep data safe.

They restore replication factors, empty departing brokers, spread replicas over racks and relieve full disks.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable

from moldau.core.base.quantities import count_text, size_text
from moldau.core.placement.layout import DISK_FULL, DISK_HEADROOM, Layout
from moldau.core.placement.model import BrokerState, Goal, Mobility


def place_required(layout: Layout) -> list[str]:
    """Move replicas off departing brokers, and give each partition its replication factor.

    Return messages about the partitions for which that is impossible.
    """
    leaving = {id for id, broker in layout.brokers.items() if broker.state >= BrokerState.LEAVING}
    affected = [
        number
        for number, partition in enumerate(layout.partitions)
        if partition.mobility >= Mobility.REQUIRED
        and (partition.factor not in (0, len(partition.replicas)) or not leaving.isdisjoint(partition.replicas))
    ]
    affected.sort(key=lambda number: -layout.partitions[number].size)  # largest first, so small ones can fill the gaps
    by_cause: dict[str, list[int]] = {}
    for number in affected:
        if cause := _place(layout, number, leaving):
            by_cause.setdefault(cause, []).append(number)
    return [_problem(layout, cause, numbers) for cause, numbers in by_cause.items()]


def _problem(layout: Layout, cause: str, numbers: list[int]) -> str:
    """Return one message for all partitions that cannot be placed for the same cause."""
    first = layout.partitions[numbers[0]]
    others = len(numbers) - 1
    more = f". The same applies to {count_text(others, 'other partition')}" if others else ""
    return f"{first.topic}-{first.index} {cause}{more}"


def _place(layout: Layout, number: int, leaving: set[int]) -> str | None:
    """Fix one partition's replication factor, and move it off the `leaving` brokers.

    Return the reason if that is impossible.
    """
    partition = layout.partitions[number]
    replicas = layout.replicas[number]
    factor = partition.factor or len(replicas)
    change = f"the replication factor changes from {len(replicas)} to {factor}"
    while len(replicas) > factor:
        racks = _rack_counts(layout, replicas)
        counts = layout.topic_counts[partition.topic]
        surplus = max(reversed(replicas), key=lambda id: (id in leaving, racks[layout.racks[id]], counts[id]))
        layout.replace(number, surplus, None, Goal.FACTOR, change)
    for giver in [*(id for id in replicas if id in leaving), *[None] * (factor - len(replicas))]:
        hosts = [id for id in layout.active if layout.may_host(number, id)]
        taker = _best_taker(layout, number, _with_room(layout, hosts, partition.size), leaving)
        if taker is None:
            return _why_impossible(layout, number, factor, hosts)
        if giver is None:
            layout.replace(number, None, taker, Goal.FACTOR, change)
        else:
            state = "is leaving" if layout.brokers[giver].state is BrokerState.LEAVING else "is gone"
            layout.replace(number, giver, taker, Goal.EVACUATION, f"broker {giver} {state}")
    return None


def _with_room(layout: Layout, brokers: list[int], size: int) -> list[int]:
    """Return the brokers with enough disk space for a required move of `size` bytes.

    Even a nearly full disk accepts a replica that needs at most a tenth of its free space.
    """
    return [id for id in brokers if size <= layout.room_below(id, DISK_FULL) or size <= layout.room_below(id, 1) / 10]


def _best_taker(layout: Layout, number: int, brokers: list[int], ignored: Iterable[int]) -> int | None:
    """Choose the broker for a new replica: by rack diversity, then disk usage, then load.

    When the partition's replicas per rack are counted, replicas on the `ignored` brokers are left out.
    """
    partition = layout.partitions[number]
    limit = layout.tolerances.disk - DISK_HEADROOM
    racks = _rack_counts(layout, set(layout.replicas[number]).difference(ignored))
    counts = layout.topic_counts[partition.topic]
    home = layout.racks
    totals = layout.bytes if partition.size >= layout.tolerances.min_bytes // 100 else layout.counts

    def cost(id: int) -> tuple[float, ...]:
        usage = layout.peak_usage(id, partition.size)
        # Round the usage, so that small differences between disks do not decide the choice.
        fullness = 0 if usage <= limit else 1 + usage // DISK_HEADROOM
        return racks.get(home[id], 0), fullness, counts.get(id, 0), totals[id]

    return min(brokers, key=cost, default=None)


def _why_impossible(layout: Layout, number: int, factor: int, able: list[int]) -> str:
    """Return a message that explains why a partition cannot get `factor` replicas."""
    partition = layout.partitions[number]
    if able:
        return f"has {size_text(partition.size)}, and no broker that could host it has room: {_listed(able)}"
    hosts = [id for id in layout.replicas[number] if layout.brokers[id].state < BrokerState.LEAVING]
    why = "" if partition.hosts is None else " (only these support its configs)"
    if cordoned := [id for id, broker in layout.brokers.items() if broker.state is BrokerState.CORDONED]:
        why += f" (cordoned: {_listed(cordoned)})"
    return f"needs {factor} brokers, but only these can host it: {_listed(hosts) or 'none'}{why}"


def _listed(brokers: Iterable[int]) -> str:
    return ", ".join(map(str, sorted(brokers)))


def _rack_counts(layout: Layout, replicas: Iterable[int]) -> Counter[str]:
    return Counter(layout.racks[replica] for replica in replicas)


def spread_over_racks(layout: Layout) -> None:
    """Move replicas out of racks that hold at least two more replicas of a partition than another."""
    members: dict[str, list[int]] = {}
    for broker_id in layout.active:
        members.setdefault(layout.racks[broker_id], []).append(broker_id)
    if len(set(layout.racks.values())) < 2:
        return
    for number, partition in enumerate(layout.partitions):
        replicas = layout.replicas[number]
        while partition.mobility >= Mobility.COUNTS and len({layout.racks[id] for id in replicas}) < len(replicas):
            racks = _rack_counts(layout, replicas)
            crowded, most = racks.most_common(1)[0]
            in_emptier_racks = (id for rack, ids in members.items() if racks[rack] <= most - 2 for id in ids)
            hosts = [id for id in in_emptier_racks if layout.may_host(number, id)]
            taker = _best_taker(layout, number, _with_room(layout, hosts, partition.size), ())
            if taker is None:
                break
            counts = layout.topic_counts[partition.topic]
            givers = [id for id in replicas if layout.racks[id] == crowded]
            giver = max(givers, key=lambda id: (counts[id], layout.bytes[id]))
            layout.replace(number, giver, taker, Goal.RACKS, f"rack {crowded!r} has {most} of its replicas")


def relieve_disks(layout: Layout) -> list[str]:
    """Move replicas off the active or cordoned brokers whose disks are above the limit.

    Return a warning for each of these brokers that stays above the limit.
    """
    limit = layout.tolerances.disk
    warnings = []
    for giver, broker in sorted(layout.brokers.items()):
        allowed = limit * broker.disk_bytes
        if broker.state > BrokerState.CORDONED or not broker.disk_bytes or layout.final_used_bytes(giver) <= allowed:
            continue
        reason = f"the disk of broker {giver} is {100 * broker.used_bytes / broker.disk_bytes:.0f} % full"
        partitions = ((number, layout.partitions[number]) for number in layout.held[giver])
        candidates = sorted(
            (part.size, number) for number, part in partitions if part.size and part.mobility >= Mobility.COUNTS
        )
        while candidates and (excess := layout.final_used_bytes(giver) - allowed) > 0:
            # Take the smallest replica that removes the excess, or else the largest replica.
            size, number = candidates.pop(min(bisect_left(candidates, (excess,)), len(candidates) - 1))
            with_room = (id for id in layout.active if size <= layout.room_below(id, limit - DISK_HEADROOM))
            hosts = [id for id in with_room if layout.may_move(number, giver, id)]
            if (taker := _best_taker(layout, number, hosts, (giver,))) is not None:
                layout.replace(number, giver, taker, Goal.DISK, reason)
        if layout.final_used_bytes(giver) > allowed:
            warnings.append(f"{reason}, and not enough of its replicas can move to a broker with room")
    return warnings
