"""One tenant's latency while another, with limits, floods the broker: `python -m bench.tenant_flood`.

The flood comes from a child process whose clients ignore throttle times and errors: pipelined one-record requests,
large batches, fetches, logins, and topics that are created and deleted. Its frames are prepared and few responses are
decoded, so that the cores go to the broker. The other tenant produces one record at fixed times, and each latency
counts from the time at which its request was due.
"""

from __future__ import annotations

import argparse
import base64
import hashlib
import hmac
import itertools
import multiprocessing
import socket
import struct
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import cache, partial
from pathlib import Path
from typing import Any, NamedTuple

from bench.figures import Figure
from bench.rows import Measured, Scale
from bench.sides import Side, Usage
from moldau.client.admin import tenants
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse
from moldau.core.protocol.messages.produce import ProduceResponse
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.security.sasl_logins import SHA256, handshake, said
from tests.support.tenants import PASSWORD, Site, tenant_process
from tests.support.wire import batches
from tests.support.wire.connection import Closed, Wire, frame
from tests.support.wire.simple_requests import Topic, fetch_request, new_topic, produce_request

INTERVAL_S = 0.01  # longer than a sync, or the quiet tenant would queue behind itself
WARM_UP_S = 2.0
MODES = ("page-cache", "synced")
LIMITS = {
    "max.partitions": "200",
    "max.storage.bytes": str(1 << 30),
    "max.produce.bytes.per.second": str(10 << 20),
    "max.fetch.bytes.per.second": str(10 << 20),
    "max.request.percentage": "20",
    "max.connections": "50",
}
FLOODED = Topic("flooded")

Address = tuple[str, int]


class FloodResult(NamedTuple):
    """`usage`: the flooding tenant's `usage.*` entries at the end."""

    quiet_p99_ms: float
    flooded_p99_ms: float
    flooded_max_ms: float
    broker_cores: float
    usage: Mapping[str, str]

    @property
    def ratio(self) -> float:
        return self.flooded_p99_ms / self.quiet_p99_ms


# -- the flood


@cache
def _salted_password(salt: str, iterations: int) -> bytes:
    return hashlib.pbkdf2_hmac("sha256", PASSWORD.encode(), base64.b64decode(salt), iterations)


class _Login(Wire):
    """A connection of the flooding tenant. Raises Closed if it is rejected."""

    def __init__(self, address: Address) -> None:
        super().__init__(*address)
        handshake(self, SHA256.sasl_name)
        first = "n=red/admin,r=flood"
        challenge = bytes(said(self, f"n,,{first}".encode()).auth_bytes).decode()
        fields = dict(each.split("=", 1) for each in challenge.split(","))
        key = hmac.digest(_salted_password(fields["s"], int(fields["i"])), b"Client Key", "sha256")
        final = f"c=biws,r={fields['r']}"
        signature = hmac.digest(hashlib.sha256(key).digest(), f"{first},{challenge},{final}".encode(), "sha256")
        proof = base64.b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True))).decode()
        if said(self, f"{final},p={proof}".encode()).error_code:
            self.close()
            raise Closed("rejected")

    def repeat(self, request: Any, version: int, at_once: int) -> None:
        """Send a request for ever, as fast as the broker reads, and discard the responses."""
        payload = frame(request, version, 0)
        block = (struct.pack(">i", len(payload)) + payload) * at_once
        raw = self.socket
        raw.settimeout(None)
        threading.Thread(target=_discard, args=(raw,), daemon=True).start()
        while True:
            raw.sendall(block)


def _discard(raw: socket.socket) -> None:
    room = bytearray(1 << 20)
    with suppress(OSError):
        while raw.recv_into(room):
            time.sleep(0.005)  # many responses per call


def _churn_topics(wire: Wire, number: int, partitions: int) -> None:
    for count in itertools.count():
        name = f"churn-{number}-{count}"
        request = CreateTopicsRequest([CreatableTopic(name, partitions, 1)], 30_000)
        if not wire.call(request, CreateTopicsResponse, 7).topics[0].error_code:
            deletion = DeleteTopicsRequest(topic_names=[name], timeout_ms=30_000)
            while wire.call(deletion, DeleteTopicsResponse, 5).responses[0].error_code:
                pass


def _log_in(address: Address, keep: int) -> None:
    """Keeps its last connections open, so that the tenant also reaches max.connections."""
    held: list[Wire] = []
    while True:
        with suppress(Closed, OSError):
            held.append(_Login(address))
        if len(held) > keep:
            held.pop(0).close()


def _flood(address: Address) -> None:
    small = produce_request(FLOODED, batches.build([bytes(100)]), acks=1)
    large = produce_request(FLOODED, batches.build([bytes(500_000)]), acks=1)
    jobs: list[Callable[[], None]] = []
    for number, partitions in enumerate((1, 10, 100, 5000)):
        jobs.append(partial(_Login(address).repeat, small, 9, 500))
        jobs.append(partial(_Login(address).repeat, large, 9, 1))
        jobs.append(partial(_Login(address).repeat, fetch_request(FLOODED), 12, 10))
        jobs.append(partial(_churn_topics, _Login(address), number, partitions))
    jobs += [partial(_log_in, address, number % 4) for number in range(24)]
    ended = threading.Event()

    def run(job: Callable[[], None]) -> None:
        try:
            job()
        finally:
            ended.set()

    for job in jobs:
        threading.Thread(target=run, args=(job,), daemon=True).start()
    ended.wait()


@contextmanager
def _flooding(site: Site) -> Iterator[None]:
    host, port = site.listeners[0]
    child = multiprocessing.get_context("spawn").Process(target=_flood, args=((host, port),), daemon=True)
    child.start()
    try:
        while int(tenants.describe_tenant(site.root, "red").usage["bytes.in"]) == 0:
            if not child.is_alive():
                raise RuntimeError("the flood did not start")
            time.sleep(0.05)
        yield
        if not child.is_alive():
            raise RuntimeError("a client of the flood failed")
    finally:
        child.kill()
        child.join()


# -- the other tenant


def latencies_ms(wire: Wire, topic: Topic, seconds: float) -> list[float]:
    """Sorted."""
    request = produce_request(topic, batches.build([bytes(100)]))
    began = time.perf_counter()
    latencies = []
    for number in range(int(seconds / INTERVAL_S)):
        due = began + number * INTERVAL_S
        time.sleep(max(0.0, due - time.perf_counter()))
        if wire.call(request, ProduceResponse, 9).responses[0].partition_responses[0].error_code:
            raise RuntimeError("the quiet tenant's record was rejected")
        latencies.append((time.perf_counter() - due) * 1000)
        if time.perf_counter() > began + seconds + 1:
            break  # it has fallen far behind
    return sorted(latencies)


def p99(latencies: list[float]) -> float:
    return latencies[len(latencies) * 99 // 100]


def quiet_p99(wire: Wire, topic: Topic, seconds: float) -> float:
    """Return the lowest p99 of three equal periods. A stall of the machine would otherwise flatter the ratios to it."""
    return min(p99(latencies_ms(wire, topic, seconds / 3)) for _ in range(3))


def measure(mode: str = "synced", seconds: float = 20.0) -> FloodResult:
    """Measure a quiet and a flooded period of `seconds` each. The flood's first burst is included."""
    with (
        tempfile.TemporaryDirectory(prefix="moldau-bench-") as directory,
        tenant_process(
            Path(directory), {"moldau.durability": mode, "connection.failed.authentication.delay.ms": "100"}
        ) as site,
        site.wire("blue/admin") as wire,
    ):
        broker = site.server
        assert isinstance(broker, MoldauBroker)
        tenants.alter_tenant(site.root, "red", LIMITS)
        with site.wire("red/admin") as red:
            new_topic(red, name=FLOODED.name)
        topic = new_topic(wire)
        latencies_ms(wire, topic, min(WARM_UP_S, seconds))
        quiet = quiet_p99(wire, topic, seconds)
        with _flooding(site):
            cpu_s = broker.cpu_seconds()
            began = time.perf_counter()
            flooded = latencies_ms(wire, topic, seconds)
            cores = (broker.cpu_seconds() - cpu_s) / (time.perf_counter() - began)
            usage = tenants.describe_tenant(site.root, "red").usage
    return FloodResult(quiet, p99(flooded), flooded[-1], cores, usage)


@dataclass(slots=True)
class TenantFlood:
    """The row of `make bench`."""

    mode: str = "synced"
    name: str = "tenant-flood"
    own_brokers: bool = True
    figures: tuple[Figure, ...] = field(init=False)

    def __post_init__(self) -> None:
        self.figures = (
            Figure("a tenant's produce p99, quiet", "ms", self.mode),
            Figure("a tenant's produce p99 while another floods", "ms", self.mode),
            Figure("a tenant's produce p99 while another floods, over its quiet p99", "times", self.mode),
        )

    def warm_up(self, side: Side, scale: Scale) -> None:
        """Each round starts a broker and warms it up."""

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        if side.name != "moldau":
            return Measured({}, Usage())
        seconds = 5 * scale.seconds
        result = measure(self.mode, seconds)
        values = result.quiet_p99_ms, result.flooded_p99_ms, result.ratio
        return Measured(dict(zip(self.figures, values, strict=True)), Usage(seconds, result.broker_cores * seconds))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.tenant_flood", description=__doc__)
    parser.add_argument("--seconds", type=float, default=20.0, help="of flood in each mode")
    parser.add_argument("--mode", choices=MODES, action="append")
    arguments = parser.parse_args()
    for mode in arguments.mode or MODES:
        result = measure(mode, arguments.seconds)
        print(
            f"{mode}: p99 {result.quiet_p99_ms:.1f} ms quiet, {result.flooded_p99_ms:.1f} ms flooded "
            f"({result.ratio:.1f}x), slowest {result.flooded_max_ms:.0f} ms, broker at {result.broker_cores:.2f} cores"
        )
        print("  the flood: " + ", ".join(f"{key}={value}" for key, value in result.usage.items()))


if __name__ == "__main__":
    main()
