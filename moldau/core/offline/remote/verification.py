"""Downloads and checks the objects that a tiered storage manifest lists. The cluster may be running."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from moldau.core.base.errors import CorruptData
from moldau.core.log.producer_state.state_manager import ProducerStateManager
from moldau.core.log.remote.bucket import Bucket
from moldau.core.log.remote.manifest import PRODUCERS, Manifest, RemoteRun, RemoteSegment, run_piece
from moldau.core.log.remote.object_store import DamagedObject
from moldau.core.offline.remote.catalog import Catalog


def damaged_objects(catalog: Catalog, path: str, manifest: Manifest) -> list[str]:
    """Download a partition's objects and return a message for each damaged one.

    Raise RemoteError if the store fails.
    """
    checks = {segment.name: _check(catalog.bucket, path, segment) for segment in manifest.segments}
    checks |= {run.name: _check_run(catalog.bucket, path, run) for run in manifest.runs}
    with ThreadPoolExecutor(catalog.config.reader_threads) as pool:
        results: Iterator[list[str]] = pool.map(list, checks.values())
        damaged = {name: problems for name, problems in zip(checks, results, strict=True) if problems}
    # Ignore objects that were deleted meanwhile, because a segment expired or stream index files were merged.
    if damaged and (latest := catalog.bucket.manifest(path)) is not None:
        listed = {*(segment.name for segment in latest.manifest.segments), *(run.name for run in latest.manifest.runs)}
        damaged = {name: problems for name, problems in damaged.items() if name in listed}
    return [problem for problems in damaged.values() for problem in problems]


def _check(bucket: Bucket, path: str, segment: RemoteSegment) -> Iterator[str]:
    """Download a segment's index, chunks and producer state, and yield a message for each damaged object."""
    folder = f"{path}/{segment.name}"
    try:
        index = bucket.index(path, segment)
    except DamagedObject as error:
        yield f"offsets {segment.base_offset} to {segment.end_offset - 1}: {error}"
        return
    for chunk in index.chunks:
        try:
            bucket.get(folder, chunk.name, segment.key, chunk.crc32c)
        except DamagedObject as error:
            yield f"offsets {chunk.base_offset} to {chunk.end_offset - 1}: {error}"
    if segment.producers_of:
        content = f"the producer state at offset {segment.end_offset}"
        try:
            ProducerStateManager().load_snapshot(bucket.get(folder, PRODUCERS, segment.key, None))
        except CorruptData as error:
            yield f"{content}: the object {folder}/{PRODUCERS} is damaged: {error}"
        except DamagedObject as error:
            yield f"{content}: {error}"


def _check_run(bucket: Bucket, path: str, run: RemoteRun) -> Iterator[str]:
    """Download the objects that make up a stream index file, and yield a message for each damaged object."""
    for number, checksum in enumerate(run.checksums):
        try:
            bucket.get(f"{path}/{run.name}", run_piece(number), run.key, checksum)
        except DamagedObject as error:
            yield f"the stream index, which brokers can rebuild: {error}"
