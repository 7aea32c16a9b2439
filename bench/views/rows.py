"""The rows of views over captured tables. Each run has a new broker and a new process, and its results are checked."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from statistics import quantiles

from bench.figures import Better, Figure
from bench.peers.installation import PATHWAY_VERSION
from bench.rows import Measured, Row, Scale
from bench.sides import Side, Usage
from bench.views.queries import TPCH
from bench.views.running import TRICKLE_PER_S, RunningView, command, warm_view
from bench.views.workload import Workload, generate

PEER = f"Pathway {PATHWAY_VERSION}"
LANGUAGES = ("SQL", "Python")
SMALL_ORDERS = 100_000


class ViewRow:
    """Keeps the generated input of each side until `close`. `orders` is the size of the snapshot at full scale."""

    own_brokers = True

    def __init__(self, name: str, query: str, orders: int) -> None:
        self.name = name
        self._query = query
        self._full_orders = orders
        self._workloads: dict[str, Workload] = {}

    def close(self) -> None:
        self._workloads.clear()

    def _orders(self, scale: Scale) -> int:
        return self._full_orders * scale.bulk_bytes // Scale().bulk_bytes

    def _start(self, side: Side, program: Sequence[str]) -> AbstractContextManager[RunningView]:
        return warm_view(program, self._workloads[side.name], side.broker.directory)

    def _run(self, side: Side, program: Sequence[str]) -> tuple[list[float], Usage]:
        """Return the rates of the snapshot and of the changes followed by the peak memory, and the changes' usage."""
        _, snapshot, changes = self._workloads[side.name].phases
        with self._start(side, program) as view:
            snapshot_rate = snapshot.changes / view.catch_up(snapshot).cpu_seconds
            used = view.catch_up(changes)
            return [snapshot_rate, changes.changes / used.cpu_seconds, view.peak_memory_mb()], used


class BesidePathway(ViewRow):
    """Measures a view in each of Moldau's languages. One run of Pathway is the peer for all of them."""

    def __init__(self, name: str, query: str, orders: int) -> None:
        super().__init__(name, query, orders)
        self._languages = ("SQL",) if query in TPCH else LANGUAGES
        self.figures: tuple[Figure, ...] = ()
        for language in self._languages:
            self.figures += (
                Figure(f"{name}: {language} snapshot", "rows/CPU s", "synced", Better.HIGHER, PEER),
                Figure(f"{name}: {language} changes", "rows/CPU s", "synced", Better.HIGHER, PEER),
                Figure(f"{name}: {language} peak memory", "MB", "synced", Better.LOWER, PEER),
            )

    def warm_up(self, side: Side, scale: Scale) -> None:
        self._workloads[side.name] = generate(self._query, self._orders(scale), side.name)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        programs = [tuple(command(side.name, language)) for language in self._languages]
        runs = {program: self._run(side, program) for program in dict.fromkeys(programs)}
        values = [value for program in programs for value in runs[program][0]]
        return Measured(dict(zip(self.figures, values, strict=True)), runs[programs[0]][1])


class Growth(ViewRow):
    """Measures the cost per row and the memory of a large view. The peer is the same view with 100,000 orders."""

    def __init__(self, name: str, language: str, orders: int) -> None:
        super().__init__(f"{name}-{language.lower()}", "orders", orders)
        self._program = command("moldau", language)
        peer = f"the same view with {SMALL_ORDERS:,} orders"
        units = {"CPU per row of the snapshot": "us", "CPU per change": "us", "peak memory": "MB"}
        self.figures = tuple(
            Figure(f"{self.name}: {what}", unit, "synced", against=peer) for what, unit in units.items()
        )

    def warm_up(self, side: Side, scale: Scale) -> None:
        orders = self._orders(scale)
        if side.name == "peer":
            orders = orders * SMALL_ORDERS // self._full_orders
        self._workloads[side.name] = generate(self._query, orders, "moldau")

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        (snapshot_rate, change_rate, memory_mb), used = self._run(side, self._program)
        values = 1e6 / snapshot_rate, 1e6 / change_rate, memory_mb
        return Measured(dict(zip(self.figures, values, strict=True)), used)


class Trickle(ViewRow):
    """Measures the CPU use and the delay of a view that gets few changes. The row has no peer."""

    def __init__(self, language: str) -> None:
        super().__init__(f"view-trickle-{language.lower()}", "orders", 100_000)
        self._program = command("moldau", language)
        units = {"CPU": "cores", "p50": "ms", "p99": "ms"}
        self.figures = tuple(Figure(f"{self.name}: {what}", unit, "synced") for what, unit in units.items())

    def warm_up(self, side: Side, scale: Scale) -> None:
        if side.name == "moldau":
            inserts = int(5 * scale.seconds * TRICKLE_PER_S)
            self._workloads[side.name] = generate(self._query, self._orders(scale), side.name, inserts)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        if side.name == "peer":
            return Measured({}, Usage())
        _, snapshot, changes, trickle = self._workloads[side.name].phases
        with self._start(side, self._program) as view:
            view.catch_up(snapshot)
            view.catch_up(changes)
            used, delays = view.trickle(trickle)
        percentiles = quantiles(delays, n=100)
        values = used.cores, percentiles[49] * 1000, percentiles[98] * 1000
        return Measured(dict(zip(self.figures, values, strict=True)), used)


def view_rows() -> list[Row]:
    return [
        BesidePathway("views-orders", "orders", 300_000),
        BesidePathway("views-million-orders", "orders", 1_000_000),
        BesidePathway("views-wide", "wide", 150_000),
        BesidePathway("views-min-max-distinct", "extremes", 150_000),
        BesidePathway("views-top-n", "top", 150_000),
        *(BesidePathway(f"views-tpch-{query}", query, 15_000) for query in TPCH),
        *(Growth("view-growth", language, 1_000_000) for language in LANGUAGES),
        *(Growth("view-ten-million", language, 10_000_000) for language in LANGUAGES),
        *map(Trickle, LANGUAGES),
    ]
