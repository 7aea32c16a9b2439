"""What is read of a directory before its node starts."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from moldau.core.base.files import OsFiles
from moldau.core.metadata import record_serde
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.protocol.stored.metadata import TopicRecord
from moldau.core.quorum import snapshot
from moldau.core.quorum.entries import data_batch
from moldau.core.quorum.snapshot import SnapshotId
from moldau.core.quorum.voters import VoterSet
from moldau.core.server.cluster.stored_metadata import stored_image


def store_metadata(directory: Path, content: Sequence[MetadataRecord], offset: int = 0) -> Path:
    """A metadata log with one batch; its file."""
    place = directory / "__cluster_metadata-0"
    place.mkdir(parents=True, exist_ok=True)
    segment = place / f"{offset:020d}.log"
    segment.write_bytes(data_batch([record_serde.encode(each) for each in content], offset, 1, 0))
    return segment


def names(directory: Path) -> set[str]:
    return set(stored_image(OsFiles(), str(directory)).topics_by_name)


def test_metadata_is_read_from_the_snapshot_and_the_log_after_it(tmp_path: Path) -> None:
    assert names(tmp_path) == set()
    store_metadata(tmp_path, [TopicRecord("old", bytes([1] * 16))])
    id = SnapshotId(5, 1)
    content = snapshot.encode(id, VoterSet(()), [record_serde.encode(TopicRecord("kept", bytes([2] * 16)))], 0, 0)
    (tmp_path / "__cluster_metadata-0" / id.file).write_bytes(b"".join(content))
    store_metadata(tmp_path, [TopicRecord("new", bytes([3] * 16))], 5)
    assert names(tmp_path) == {"kept", "new"}


def test_a_torn_tail_is_ignored(tmp_path: Path) -> None:
    segment = store_metadata(tmp_path, [TopicRecord("whole", bytes([1] * 16))])
    whole = segment.read_bytes()
    for rest in (whole[:50], bytes(4096)):
        segment.write_bytes(whole + rest)
        assert names(tmp_path) == {"whole"}
