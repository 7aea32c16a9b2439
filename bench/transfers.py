"""The row of the event store's transactions. Its peer is the library `eventsourcing` on PostgreSQL.

Both sides run `bench.transfers_load`, and acknowledge a transfer only after it is synced to the disk.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from bench.figures import Better, Figure
from bench.rows import Measured, Row, Scale
from bench.sides import ClientFailed, Side, Usage
from tests.support.apps.postgresql import PostgreSQL

ROOT = Path(__file__).parent.parent
PEER = "eventsourcing on PostgreSQL"
SERVER_SETTINGS = "fsync = on\nfull_page_writes = on\n"  # PostgreSQL's defaults, which the tests turn off

RATE = Figure("transfers among 1,000 accounts, 32 writers", "transfers/s", "synced", Better.HIGHER, PEER)
CLIENT_CPU = Figure("transfers: client CPU per transfer", "us", "synced", against=PEER)


@dataclass(slots=True)
class Transfers:
    name: str = "events-transfers"
    own_brokers: bool = True

    @property
    def figures(self) -> tuple[Figure, ...]:
        return RATE, CLIENT_CPU

    def warm_up(self, side: Side, scale: Scale) -> None:
        """Each round starts its own server and fills its caches."""

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        """The usage is that of the broker, or of the peer's client process."""
        begun = time.monotonic()
        if side.name == "peer":
            server = PostgreSQL(settings=SERVER_SETTINGS)
            try:
                found = _load("peer", scale.seconds, str(server.port))
            finally:
                server.stop()
            cpu = found["rate"] * scale.seconds * found["cpu_us"] / 1e6
        else:
            side.broker.start()
            try:
                before = side.broker.cpu_seconds()
                found = _load("moldau", scale.seconds, side.broker.bootstrap)
                cpu = side.broker.cpu_seconds() - before
            finally:
                side.broker.stop()
        return Measured({RATE: found["rate"], CLIENT_CPU: found["cpu_us"]}, Usage(time.monotonic() - begun, cpu))


def _load(side: str, seconds: float, place: str) -> dict[str, float]:
    command = [sys.executable, "-m", "bench.transfers_load", side, str(seconds), place]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)
    if done.returncode != 0:
        raise ClientFailed(f"{' '.join(command[2:])} ended with {done.returncode}: {done.stderr}")
    found: dict[str, float] = json.loads(done.stdout)
    return found


def transfer_rows() -> list[Row]:
    return [Transfers()]
