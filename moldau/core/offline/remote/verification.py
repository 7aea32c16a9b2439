"""Downloads and checks the objects that a manifest lists. The cluster may be running."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from moldau.core.base.errors import CorruptData
from moldau.core.log.producer_state.state_manager import ProducerStateManager
from moldau.core.log.remote.bucket import Bucket
from moldau.core.log.remote.manifest import PRODUCERS, Manifest, RemoteSegment
from moldau.core.log.remote.object_store import DamagedObject
from moldau.core.offline.remote.catalog import Catalog


def damaged_objects(catalog: Catalog, path: str, manifest: Manifest) -> list[str]:
    """What is wrong with the objects of one partition. Raises RemoteError if the store fails."""
    with ThreadPoolExecutor(catalog.config.reader_threads) as pool:
        results = pool.map(lambda segment: list(_check(catalog.bucket, path, segment)), manifest.segments)
        damaged = {segment.name: found for segment, found in zip(manifest.segments, results, strict=True) if found}
    # Segments may have expired meanwhile.
    if damaged and (latest := catalog.bucket.manifest(path)) is not None:
        listed = {segment.name for segment in latest.manifest.segments}
        damaged = {name: problems for name, problems in damaged.items() if name in listed}
    return [problem for problems in damaged.values() for problem in problems]


def _check(bucket: Bucket, path: str, segment: RemoteSegment) -> Iterator[str]:
    folder = f"{path}/{segment.name}"
    try:
        index = bucket.index(path, segment)
    except DamagedObject as error:
        yield f"offsets {segment.base_offset} to {segment.end_offset - 1}: {error}"
        return
    checks: dict[str, Callable[[], object]] = {
        f"offsets {chunk.base_offset} to {chunk.end_offset - 1}": partial(
            bucket.get, folder, chunk.name, segment.key, chunk.crc32c
        )
        for chunk in index.chunks
    }
    if segment.producers_of:
        checks[f"the producer state at offset {segment.end_offset}"] = partial(_load_producers, bucket, folder, segment)
    for content, check in checks.items():
        try:
            check()
        except DamagedObject as error:
            yield f"{content}: {error}"


def _load_producers(bucket: Bucket, folder: str, segment: RemoteSegment) -> None:
    try:
        ProducerStateManager().load_snapshot(bucket.get(folder, PRODUCERS, segment.key, None))
    except CorruptData as error:
        raise DamagedObject(f"the object {folder}/{PRODUCERS} is damaged: {error}") from None
