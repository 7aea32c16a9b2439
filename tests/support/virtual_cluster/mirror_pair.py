"""A simulated source and a simulated cluster that mirrors it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from copy import deepcopy
from typing import Any

from moldau.core.log.follower_append import append_replicated
from moldau.core.protocol.batch import Record, build_batch
from moldau.core.protocol.mirrors import COPYING, STOPPED, PartitionReport
from tests.support.log.log_rig import stored
from tests.support.virtual_cluster.cluster_simulation import NOW_MS
from tests.support.virtual_cluster.object_store import StoreService, VirtualJobs
from tests.support.virtual_cluster.sites import Site

TOPIC = "clicks"


class Pair:
    """A source with one topic, and a second cluster. There are no faults except those that a test causes."""

    def start(
        self, configs: Mapping[str, str] = {}, sizes: tuple[int, int] = (1, 1), settings: Mapping[str, str] = {}
    ) -> None:
        """Start both clusters. The topic has one partition for each broker of the source."""
        settings = {"replica.socket.timeout.ms": "30000", **settings}
        self.source = Site(0, sizes[0], None, settings)
        self.copy = Site(0, sizes[1], self.source, settings)
        self.machines = self.source.machines | self.copy.machines
        self.source.network.heal()
        self.run = self.source.run
        self.set_time(NOW_MS)
        for site in (self.source, self.copy):
            self.restart(site)
        self.source.create_topic(TOPIC, sizes[0], 1, configs)
        self.source.wait("a leader", lambda: self.source.leader(TOPIC))

    def set_time(self, wall_ms: int) -> None:
        self.wall_ms = wall_ms
        for machine in self.machines.values():
            machine.clock.speed = 1
            machine.clock.wall_offset_ms = wall_ms
            machine.disk.now_ms = wall_ms

    def stop(self, site: Site) -> None:
        for machine in site.machines.values():
            machine.stop(power=False)

    def restart(self, site: Site) -> None:
        self.stop(site)
        site.start()
        service = StoreService(site.timeline, Counter())
        for process in site.processes:
            process.remote_jobs = VirtualJobs(process, service)
        site.wait("all brokers", lambda: len(site.brokers()) == site.size)

    def write(self, *offsets: int, value: bytes = b"value", index: int = 0, **options: Any) -> None:
        """Append one batch with these offsets at the source. Gaps stand for compacted records."""
        leader = self.source.leader(TOPIC, index)
        records = [Record(offset, self.wall_ms, b"key", value) for offset in offsets]
        batch = build_batch(records, base_offset=offsets[0], leader_epoch=leader.leader_epoch, **options)
        assert append_replicated(leader.log, batch, leader.leader_epoch) is None
        self.run(20)

    def mirror(self, settings: Mapping[str, str] = {}) -> None:
        self.copy.mirror(self.source, settings)
        self.catch_up()

    def catch_up(self) -> None:
        end = self.source.leader(TOPIC).high_watermark
        self.copy.wait("the copy", lambda: (self.report().state, self.report().copied_offset) == (COPYING, end))

    def report(self, index: int = 0) -> PartitionReport:
        partitions = self.copy.status().partitions
        return partitions[index] if partitions else PartitionReport(topic=TOPIC, partition=index)

    def stop_reason(self) -> str:
        self.copy.wait("a stop", lambda: self.report().state == STOPPED)
        return self.report().problem

    def logs(self) -> list[Any]:
        """Return the logs of the copy's replicas."""
        return [broker.directories.get(TOPIC, 0) for broker in self.copy.brokers()]

    def assert_equal_logs(self) -> None:
        assert list(map(stored, self.logs())) == [stored(self.source.leader(TOPIC).log)] * self.copy.size

    def rewrite(self, kind: type, change: Callable[[Any], None]) -> None:
        """Let `change` edit the responses of this kind that the source's first broker gives to the copy."""
        process: Any = self.copy.processes[-1]
        send = process.send

        def rewriting(to: Any, request: Any, then: Any, *rest: Any) -> None:
            def responded(response: Any) -> None:
                if to.host == "node1" and isinstance(response, kind):
                    change(response := deepcopy(response))
                then(response)

            send(to, request, responded, *rest)

        process.send = rewriting
