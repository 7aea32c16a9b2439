"""The rows of tiered storage: what uploads cost a producer, the rate of cold reads, and memory per remote segment.

The store is MinIO on the same machine. The broker has its default settings, apart from shorter intervals.
"""

from __future__ import annotations

import math
import os
import shutil
import tempfile
import time
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from msgspec.structs import replace

from bench.delaying_proxy import HOST, delaying_proxy
from bench.figures import Better, Ceiling, Figure
from bench.rows import GB, Measured, Row, Scale
from bench.sides import ClientFailed, Side, Usage, librdkafka, produce_bulk, run_program
from bench.tenant_flood import latencies_ms, p99, quiet_p99
from moldau.client.admin.configs import TOPIC_RESOURCE, alter_configs
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.ids import uuid_text
from moldau.core.base.options import GIB
from moldau.core.log.remote.config import ENABLE, ENDPOINT, URL, RemoteConfig
from moldau.core.log.remote.manifest import MANIFEST, Manifest, RemoteSegment, decode, encode, segment_name
from tests.support.apps.s3_server import S3Server, broker_settings, client_for
from tests.support.brokers.process import BrokerProcess, children_of, cpu_seconds_of
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.tiered_topic import EARLIEST_LOCAL, LATEST_TIERED, TieredTopic

PLAIN_DOWNLOAD = "a plain download"
MEASURED = Topic("measured")
ARCHIVE = "archive"
RECORD_BYTES = 1024
SEGMENTS = 8  # of each partition of the archive
PATIENCE_S = 300
SLICE_S = 0.25  # of latencies, between two looks at the upload
MEMORY_FOLDER = Path("/dev/shm")
CONFIGS = {"remote.log.manager.task.interval.ms": "200"}
TIERED = {"remote.storage.enable": "true"}


@dataclass(slots=True)
class ProduceDuringUploads:
    """A topic's backlog is uploaded without a rate limit, after tiering is switched on for it.

    A real store has its own processors and disks. So MinIO gets only idle CPU time, and keeps its objects in memory if
    they fit. The broker's upload process runs as it always does.
    """

    mode: str
    own_brokers: bool = True
    name: str = field(init=False)
    figures: tuple[Figure, ...] = field(init=False)
    _quiet_ms: float = field(default=math.inf, init=False)

    def __post_init__(self) -> None:
        self.name = f"tiered-produce-{self.mode}"
        self.figures = (
            Figure("produce p99 without tiering", "ms", self.mode),
            Figure("produce p99 during uploads", "ms", self.mode),
            Figure("produce p99 during uploads, over that without tiering", "times", self.mode),
            Figure("upload rate meanwhile", "MB/s", self.mode, Better.HIGHER),
            Figure("CPU of the upload process per GB", "s", self.mode),
        )

    def warm_up(self, side: Side, scale: Scale) -> None:
        """Each round warms up its broker."""

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        if side.name != "moldau":
            return Measured({}, Usage())
        volume = max(scale.bulk_bytes // 2, 400_000_000)  # less is uploaded too soon for a p99
        has_room = MEMORY_FOLDER.is_dir() and shutil.disk_usage(MEMORY_FOLDER).free > 2 * volume
        with (
            _emptied(side.broker.directory),
            tempfile.TemporaryDirectory(dir=MEMORY_FOLDER if has_room else side.broker.directory) as folder,
            S3Server(Path(folder), (shutil.which("chrt") or "chrt", "--idle", "0")) as server,
        ):
            side.broker.configs |= CONFIGS | broker_settings(server.url)
            with side.broker:
                return self._measure(side, scale, volume)

    def _measure(self, side: Side, scale: Scale, volume: int) -> Measured:
        bootstrap = side.broker.bootstrap
        side.make_topic(MEASURED.name, 1, self.mode)
        records = _fill_archive(side, volume, {})
        archive = TieredTopic(bootstrap, ARCHIVE)
        os.sync()
        with (
            Wire(side.broker.host, side.broker.port) as wire,
            BrokerPool(Connection.build(bootstrap, bootstrap)) as brokers,
        ):
            latencies_ms(wire, MEASURED, scale.warm_up_seconds)
            # A busy host can delay an idle machine for a whole round, which would give a ratio below 1.
            quiet = self._quiet_ms = min(self._quiet_ms, quiet_p99(wire, MEASURED, 5 * scale.seconds))
            alter_configs(brokers.any, TOPIC_RESOURCE, ARCHIVE, TIERED, ())
            wait_until(lambda: (archive.offset(LATEST_TIERED) or 0) > 0, "a segment is uploaded", timeout_s=PATIENCE_S)
            latencies: list[float] = []
            first = uploaded = archive.offset(LATEST_TIERED) or 0
            deadline_s = time.monotonic() + PATIENCE_S
            cpu_before = _children_cpu_seconds(side.broker)
            with side.usage() as used:
                while uploaded < records * (SEGMENTS - 1.5) / SEGMENTS:  # so the last closed segment is still to come
                    if time.monotonic() > deadline_s:
                        raise ClientFailed(f"the upload does not end: {side.broker.log_tail(5)}")
                    latencies += latencies_ms(wire, MEASURED, SLICE_S)
                    uploaded = archive.offset(LATEST_TIERED) or 0
            cpu = _children_cpu_seconds(side.broker) - cpu_before
        if not latencies:
            raise ClientFailed("the upload ended before the measurement")
        size = (uploaded - first) * RECORD_BYTES
        busy = p99(sorted(latencies))
        values = (quiet, busy, busy / quiet, size / 1e6 / used.seconds, cpu / size * GB)
        return Measured(dict(zip(self.figures, values, strict=True)), used)


@dataclass(slots=True)
class ColdRead:
    """librdkafka reads one partition that is only remote, from a broker that has just started with an empty cache.

    The peer is a plain download of the same objects, at the same address: obstore with as many requests at once as the
    broker may send. Its keys are listed and its connections are open beforehand. It neither checks nor stores bytes.
    Its CPU time includes that of the proxy.
    """

    delay_ms: int
    own_brokers: bool = True
    name: str = field(init=False)
    rate: Figure = field(init=False)
    cpu: Figure = field(init=False)
    _running: ExitStack = field(init=False, default_factory=ExitStack)
    _server: S3Server = field(init=False)
    _endpoint: str = field(init=False, default="")
    _writer: Side = field(init=False)
    _records: int = field(init=False, default=0)
    _unavoidable_s: dict[str, float] = field(init=False, default_factory=dict)  # of CPU per GB, in the last round

    def __post_init__(self) -> None:
        self.name = f"tiered-read-{self.delay_ms}-ms"
        what = f"cold read, {self.delay_ms} ms added to each request"
        self.rate = Figure(f"{what}: rate", "MB/s", "-", Better.HIGHER, PLAIN_DOWNLOAD)
        self.cpu = Figure(f"{what}: CPU per GB, without the store and the consumer", "s", "-", against=PLAIN_DOWNLOAD)

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.cpu)

    def warm_up(self, side: Side, scale: Scale) -> None:
        if not self._endpoint:
            self._upload(self._running.enter_context(_emptied(side.broker.directory.parent)), scale)
        self.measure(side, scale, -1)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        return self._consume() if side.name == "moldau" else self._download()

    def ceilings(self, side: Side) -> dict[Figure, Ceiling]:
        """The rate with a broker that needs no more CPU than the plain download."""
        if len(self._unavoidable_s) < 2:
            return {}
        rate = len(os.sched_getaffinity(0)) / sum(self._unavoidable_s.values()) * GB / 1e6
        return {self.rate: Ceiling("the CPU of the store, the download and the consumer", rate)}

    def close(self) -> None:
        self._running.close()

    def _upload(self, directory: Path, scale: Scale) -> None:
        server = self._server = self._running.enter_context(S3Server(directory / "store"))
        side = self._writer = Side("moldau", directory)
        side.broker.configs |= CONFIGS | broker_settings(server.url)
        with side.broker:
            self._records = _fill_archive(side, scale.bulk_bytes, {**TIERED, "local.retention.bytes": "0"})
            archive = TieredTopic(side.broker.bootstrap, ARCHIVE)
            wait_until(lambda: archive.offset(EARLIEST_LOCAL) == self._records, "all is remote", timeout_s=PATIENCE_S)
        self._endpoint = server.url
        if self.delay_ms:
            proxy = delaying_proxy(urlsplit(server.url).port or 0, self.delay_ms / 1000)
            self._endpoint = f"http://{HOST}:{self._running.enter_context(proxy)}"
        side.broker.configs[ENDPOINT] = self._endpoint

    def _consume(self) -> Measured:
        side = self._writer
        with side.broker, side.usage() as used:
            options = {"bootstrap": side.broker.bootstrap, "topic": ARCHIVE, "records": self._records}
            answer = run_program("bulk", "consume", library=librdkafka(), **options)
            children = _children_cpu_seconds(side.broker)
        self._unavoidable_s["consumer"] = answer["client_cpu_seconds"] / answer["bytes"] * GB
        cpu = (used.cpu_seconds + children) / answer["bytes"] * GB
        return Measured({self.rate: answer["mb_per_second"], self.cpu: cpu}, used)

    def _download(self) -> Measured:
        client = client_for(self._endpoint)
        threads = RemoteConfig().reader_threads
        keys = [entry["path"] for page in client.list() for entry in page if entry["path"].endswith(".log")]
        with ThreadPoolExecutor(threads) as pool:
            list(pool.map(client.head, keys[:1] * threads))
            begun_s = time.monotonic()
            cpu_before = time.process_time()
            store_before = self._server.cpu_seconds()
            size = sum(pool.map(lambda key: len(client.get(key).bytes()), keys))
            used = Usage(time.monotonic() - begun_s, time.process_time() - cpu_before)
        self._unavoidable_s["download"] = (used.cpu_seconds + self._server.cpu_seconds() - store_before) / size * GB
        return Measured({self.rate: size / 1e6 / used.seconds, self.cpu: used.cpu_seconds / size * GB}, used)


@dataclass(slots=True)
class SegmentMemory:
    """The broker's resident memory with many remote segments of 1 GiB, less that with one in each partition.

    Only the manifests exist, in a folder. Their entries have the length of those of encrypted segments.
    """

    partitions: int = 20
    segments: int = 5000  # in each
    name: str = "tiered-memory"
    own_brokers: bool = True
    figures: tuple[Figure, ...] = (Figure("broker memory per remote segment", "B", "-"),)

    def warm_up(self, side: Side, scale: Scale) -> None:
        """Each round starts its brokers."""

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        if side.name != "moldau":
            return Measured({}, Usage())
        few, many = (self._memory_bytes(side.broker, scale, count) for count in (1, self.segments))
        return Measured({self.figures[0]: (many - few) / self.partitions / (self.segments - 1)}, Usage())

    def _memory_bytes(self, broker: BrokerProcess, scale: Scale, count: int) -> int:
        folder = broker.directory / "store"
        broker.configs |= CONFIGS | {ENABLE: "true", URL: f"file://{folder}"}

        def paths() -> list[Path]:
            return list(folder.rglob(MANIFEST))

        def is_rewritten(path: Path) -> bool:
            manifest = decode(path.read_bytes(), Manifest, MANIFEST)
            return manifest.leader_epoch > 0 and len(manifest.segments) == count

        with _emptied(broker.directory):
            with broker:
                configs = {**TIERED, "retention.ms": "-1", "unclean.leader.election.enable": "true"}
                make_topic(broker.bootstrap, ARCHIVE, self.partitions, configs)
                wait_until(
                    lambda: len(paths()) == self.partitions, "each partition has a manifest", timeout_s=PATIENCE_S
                )
            for path in paths():
                path.write_bytes(encode(_with_segments(decode(path.read_bytes(), Manifest, MANIFEST), count)))
            with broker:  # with unclean elections, an empty log continues after its remote records
                wait_until(
                    lambda: all(map(is_rewritten, paths())), "the new leader has each manifest", timeout_s=PATIENCE_S
                )
                time.sleep(scale.idle_seconds)
                return broker.rss_bytes()


def _with_segments(manifest: Manifest, count: int) -> Manifest:
    records = GIB // RECORD_BYTES
    now_ms = int(time.time() * 1000)
    topic_id = uuid_text(os.urandom(16))

    def segment(offset: int) -> RemoteSegment:
        name = segment_name(offset, manifest.generation, 0, os.urandom(4))
        key = b64encode(os.urandom(60)).decode()
        checksum = 2**32 - 1
        return RemoteSegment(
            name,
            offset,
            end_offset=offset + records,
            size=GIB,
            max_timestamp=now_ms,
            uploaded_ms=now_ms,
            index_crc32c=checksum,
            anchor=checksum,
            producers_of=topic_id,
            key=f"key-1:{key}",
        )

    return replace(manifest, epochs=((0, 0),), segments=tuple(map(segment, range(0, count * records, records))))


def _fill_archive(side: Side, volume: int, configs: dict[str, str]) -> int:
    """Create a topic of one partition, and return the number of its records."""
    configs = {**side.broker.topic_configs("page-cache"), "segment.bytes": str(volume // SEGMENTS), **configs}
    make_topic(side.broker.bootstrap, ARCHIVE, 1, configs)
    return int(produce_bulk(side, ARCHIVE, RECORD_BYTES, volume, partitions=1)["records"]) + 1  # with its first one


def _children_cpu_seconds(broker: BrokerProcess) -> float:
    return sum(map(cpu_seconds_of, children_of(broker.pid)))


@contextmanager
def _emptied(directory: Path) -> Iterator[Path]:
    directory.mkdir(parents=True, exist_ok=True)
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def tiered_rows() -> list[Row]:
    produce = (ProduceDuringUploads("page-cache"), ProduceDuringUploads("synced"))
    return [*produce, ColdRead(delay_ms=0), ColdRead(delay_ms=30), SegmentMemory()]
