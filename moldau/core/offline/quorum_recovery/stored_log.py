"""Reads a stopped node's metadata log for a recovery, without changing it."""

from __future__ import annotations

from typing import NamedTuple

from moldau.core.base.errors import CorruptData, StorageError
from moldau.core.base.files import Files
from moldau.core.log.file_names import LOG_SUFFIX
from moldau.core.log.log_dirs.startup import read_meta
from moldau.core.log.recovery.checkpoint_files import MetaProperties
from moldau.core.metadata import record_serde
from moldau.core.metadata.formatter import METADATA_DIRECTORY
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.loader import MetadataLoader
from moldau.core.protocol.batch import read_batches
from moldau.core.quorum import quorum_state, snapshot
from moldau.core.quorum.entries import LogEntry, read_entries
from moldau.core.quorum.raft import LogEnd
from moldau.core.quorum.replica import record_voters
from moldau.core.quorum.voters import STATIC_VOTERS, Voter, VoterHistory, VoterSet


class StoredLog(NamedTuple):
    """The metadata in a node's data directory, including uncommitted changes.

    `epoch` is the newest epoch that the node has heard of. If the files could not be read beyond `end`, `damage` gives
    the reason.
    """

    path: str
    meta: MetaProperties
    image: MetadataImage
    end: LogEnd
    epoch: int
    voters: VoterSet
    damage: str = ""

    @property
    def directory(self) -> str:
        return f"{self.path}/{METADATA_DIRECTORY}"


def read_log(files: Files, path: str, static_voters: tuple[Voter, ...]) -> StoredLog:
    """Read the metadata in the data directory `path`. Raise StorageError if it is missing or unusable."""
    meta = read_meta(files, path)
    directory = f"{path}/{METADATA_DIRECTORY}"
    if meta is None or not files.is_directory(directory):
        raise StorageError(f"{path} is not a data directory with a metadata log")
    reader = _LogReader(files, directory, static_voters)
    try:
        reader.read_snapshot()
        damage = reader.read_segments()
        image = reader.loader.image()
        state = f"{directory}/{quorum_state.FILE}"
        epoch = quorum_state.decode(files.read_file(state)).epoch if files.exists(state) else 0
    except CorruptData as error:
        raise StorageError(f"{directory} is damaged: {error}. Use another node's metadata log") from error
    return StoredLog(
        path, meta, image, reader.end, epoch=max(epoch, reader.end.epoch), voters=reader.history.latest, damage=damage
    )


class _LogReader:
    """Replays a metadata snapshot and the log after it, to rebuild the metadata and the voter set."""

    def __init__(self, files: Files, directory: str, static_voters: tuple[Voter, ...]) -> None:
        self._files = files
        self._directory = directory
        self.loader = MetadataLoader(MetadataImage())
        self.history = VoterHistory(VoterSet(static_voters, STATIC_VOTERS))
        self.end = LogEnd(0, 0)

    def read_snapshot(self) -> None:
        store = snapshot.SnapshotStore(self._files, self._directory)
        id = store.find()
        if id is not None:
            for entry in snapshot.decode(store.read(id), id.file):
                self._replay(entry._replace(last_offset=id.offset - 1, epoch=id.epoch))

    def read_segments(self) -> str:
        """Replay the log after the snapshot, up to the first damage. Return a description of the damage, or ""."""
        for name in sorted(self._files.list(self._directory)):
            if name.endswith(LOG_SUFFIX):
                entries, damage = self._new_entries(self._files.read_file(f"{self._directory}/{name}"))
                for entry in entries:
                    self._replay(entry)
                if damage:
                    return f"{name}: {damage}"
        return ""

    def _new_entries(self, segment: bytes) -> tuple[list[LogEntry], str]:
        """Return the entries of a segment that have not been replayed yet, and a description of any damage."""
        entries: list[LogEntry] = []
        position = 0
        expected = self.end.offset
        try:
            for batch in read_batches(segment):
                position += batch.size
                if batch.next_offset <= expected:
                    continue
                if batch.base_offset != expected:
                    return entries, f"expected offset {expected}, but found {batch.base_offset}"
                entries += read_entries(bytes(batch.data()))
                expected = batch.next_offset
        except CorruptData as error:
            if any(segment[position:]):  # zeros are preallocated space
                return entries, str(error)
        return entries, ""

    def _replay(self, entry: LogEntry) -> None:
        """Apply an entry of the metadata log to the rebuilt metadata and to the history of voters."""
        records = [record_serde.decode(value) for value in entry.values]
        self.loader.replay(records, entry.last_offset, entry.epoch, entry.timestamp_ms)
        record_voters(self.history, entry, entry.last_offset)
        self.end = LogEnd(entry.epoch, entry.last_offset + 1)
