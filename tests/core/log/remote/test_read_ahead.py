"""What is downloaded ahead of a reader of remote records."""

from types import SimpleNamespace

import pytest

from moldau.core.base.executors import InlineExecutor
from moldau.core.log.remote.chunk_cache import ChunkCache
from moldau.core.log.remote.config import RemoteConfig
from moldau.core.log.remote.download import store_chunk
from moldau.core.log.remote.download_cache import NotCached
from moldau.core.log.remote.jobs import LoadIndex
from moldau.core.log.remote.manifest import Chunk, Manifest, RemoteSegment, SegmentIndex
from moldau.core.log.remote.remote_log import RemoteLog
from tests.support.faults.memory_files import MemoryFiles
from tests.support.manual_clock import ManualClock
from tests.support.wire import batches

BATCH = batches.build([b"value"])
CHUNKS = 120


class ChunkedRemoteLog:
    """A remote log with one record in each chunk. All requested downloads arrive together, once the reader waits."""

    def __init__(self, segment_chunks, ahead):
        self.files = MemoryFiles()
        self.running = []
        self.round_trips = 0
        config = RemoteConfig(read_ahead_chunks=ahead)
        cache = ChunkCache(
            self.files, clock=ManualClock(), run=self.start, worker=InlineExecutor(), directory="/cache", config=config
        )
        self.log = RemoteLog(SimpleNamespace(start_offset=CHUNKS, earliest_offset=0), "logs", cache, self.start)
        segments = tuple(
            RemoteSegment(
                name=str(offset),
                base_offset=offset,
                end_offset=offset + segment_chunks,
                size=segment_chunks * len(BATCH),
                max_timestamp=0,
                uploaded_ms=0,
                index_crc32c=0,
            )
            for offset in range(0, CHUNKS, segment_chunks)
        )
        self.log.set_manifest(Manifest("logs", 1, {}, segments=segments))

    def start(self, job, done):
        self.running.append((job, done))

    def result_of(self, job):
        if isinstance(job, LoadIndex):
            offsets = range(job.segment.base_offset, job.segment.end_offset)
            return SegmentIndex(tuple(Chunk(offset, offset + 1, len(BATCH), 0, 0) for offset in offsets), ())
        return store_chunk(self.files, job.chunk.base_offset.to_bytes(8) + BATCH[8:], job.target)

    def read(self, offset):
        while True:
            try:
                return self.log.read(offset, 1000, at_least_one=True).piece.release()
            except NotCached:
                assert self.running
                self.round_trips += 1
                arrived = self.running
                self.running = []
                for job, done in arrived:
                    done(self.result_of(job), None)


@pytest.mark.parametrize("segment_chunks", [1, 2, 5, 30, CHUNKS])
def test_the_read_ahead_does_not_wait_for_the_indexes_of_later_segments(segment_chunks):
    remote = ChunkedRemoteLog(segment_chunks, ahead=8)
    for offset in range(CHUNKS):
        remote.read(offset)
    assert remote.round_trips <= CHUNKS // 8 + 4  # with those before the read-ahead has begun


@pytest.mark.parametrize(("segment_chunks", "ahead", "indexes"), [(1, 0, 0), (1, 2, 4), (5, 8, 3), (30, 8, 0)])
def test_indexes_are_requested_only_twice_as_far_ahead_as_chunks(segment_chunks, ahead, indexes):
    remote = ChunkedRemoteLog(segment_chunks, ahead)
    remote.read(0)
    assert sum(isinstance(job, LoadIndex) for job, _ in remote.running) == indexes
