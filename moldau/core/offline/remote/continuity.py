"""Finds offsets that are missing from a partition's manifest in tiered storage. The cluster may be running."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from moldau.core.log.remote.bucket import Bucket
from moldau.core.log.remote.manifest import INDEX, MANIFEST, Manifest, writer_of
from moldau.core.log.remote.object_store import DamagedObject


class Findings(NamedTuple):
    """The problems found in a manifest. `doubt` describes a possible problem that only the leader's log can confirm."""

    problems: list[str]
    doubt: str = ""


def check_continuity(bucket: Bucket, path: str, only_remote: range | None) -> Findings:
    """Check that a partition's manifest has no gaps and lists all uploaded segments.

    `only_remote` holds the offsets that the leader no longer has locally, or None if they are unknown. The caller must
    determine these offsets before this call. The manifest is read afterwards, so a correct manifest covers them all.
    Raise RemoteError if the object store fails.
    """
    folders = bucket.store.folders(path)
    try:
        stored = bucket.manifest(path)
    except DamagedObject as error:
        return Findings([str(error)])
    if stored is None:
        return Findings([f"{path}/{MANIFEST} is missing"])
    manifest = stored.manifest
    key = f"{path}/{MANIFEST}"
    problems = [f"{key} lists no segment for offsets {gap.start} to {gap.stop - 1}" for gap in _gaps(manifest)]
    if only_remote and manifest.end_offset < only_remote.stop:
        problems.append(
            f"{key} does not list offsets {max(manifest.end_offset, only_remote.start)} to {only_remote.stop - 1}, "
            "and the leader's local log begins after them"
        )
    # A leader adds each segment to the manifest before it uploads the next, so at most one may be unlisted.
    unlisted = list(islice(_unlisted_offsets(bucket, path, manifest, folders), 2))
    if len(unlisted) > 1:
        problems.append(
            f"{key} ends before offset {manifest.end_offset}, but segments up to offset {unlisted[0]} were "
            "uploaded, so this manifest is not the latest version"
        )
    elif unlisted and only_remote is None:
        return Findings(
            problems,
            f"{key} does not list the uploaded segment at offset {unlisted[0]}. Either the leader has not listed it "
            "yet and still has the records, or this is not the latest version of the manifest",
        )
    return Findings(problems)


def _gaps(manifest: Manifest) -> Iterator[range]:
    """Yield the offset ranges within the manifest that no segment covers."""
    end_offset = manifest.start_offset
    for segment in manifest.segments:
        if segment.base_offset > end_offset:
            yield range(end_offset, segment.base_offset)
        end_offset = segment.end_offset


def _unlisted_offsets(bucket: Bucket, path: str, manifest: Manifest, folders: Iterable[str]) -> Iterator[int]:
    """Yield the distinct base offsets of the finished uploads after the manifest's end, the highest first."""
    listed = {*manifest.kept, *(segment.name for segment in manifest.segments)}
    latest = None
    for name in sorted(set(folders) - listed, reverse=True):
        writer = writer_of(name)
        # Skip folders that are not uploads, and uploads by a leader that was already replaced.
        if writer is None or writer < (manifest.generation, manifest.leader_epoch):
            continue
        offset = int(name.partition("-")[0])
        # The index is uploaded last, so its existence proves that the upload has finished. Do not decode the index,
        # because this manifest may not have its encryption key yet.
        if manifest.end_offset <= offset != latest and bucket.store.get(f"{path}/{name}/{INDEX}") is not None:
            latest = offset
            yield offset
