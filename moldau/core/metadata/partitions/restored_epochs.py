"""Raises the leader epochs once after `moldau restore`.

The restore leaves NEW_HISTORY_FILE on each node. Whichever controller becomes active raises the epochs before it
registers a broker. A node deletes its file only when the committed metadata has the new epochs, so that a crash or a
change of controller cannot skip this step.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import msgspec

from moldau.core.base.documents import load_struct
from moldau.core.base.errors import StorageError
from moldau.core.base.files import Files
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.partitions.new_history import CLOCK_EPOCH_MAX, epoch_records, first_epoch, highest_epoch
from moldau.core.protocol.mirrors import HISTORY_GAP
from moldau.core.protocol.stored.metadata import PartitionRecord


class BackupEpochs(msgspec.Struct, frozen=True):
    """The content of NEW_HISTORY_FILE. The restore writes `taken_s`, and the first start adds the other fields."""

    taken_s: int
    metadata_offset: int = -1
    epochs: dict[str, int] | None = None  # the lowest leader epoch of each topic, by topic id in hex


class RestoredEpochs:
    """Decides whether the leader epochs of a restored cluster must still be raised."""

    def __init__(self, files: Files, path: str, stored: Callable[[], MetadataImage]) -> None:
        """Read the file at `path`, and complete it from the stored metadata. Raise StorageError on failure."""
        self._files = files
        self._path = path
        try:
            self._backup = load_struct(files.read_file(path), BackupEpochs)
            if self._backup.epochs is None:
                image = stored()
                self._backup = BackupEpochs(self._backup.taken_s, image.offset, _lowest_epochs(image))
                files.write_file(path, msgspec.json.encode(self._backup))
        except (OSError, ValueError) as error:
            raise StorageError(f"{path} is not usable: {error}. Check the disk, and repeat the restore") from error
        self._is_done = False

    def records(self, image: MetadataImage, wall_ms: int) -> list[PartitionRecord]:
        """Return the records that raise all leader epochs. The list is empty if the epochs were already raised."""
        if self._is_done or not self._has_old_epochs(image):
            return []
        topics = image.topics_by_id.values()
        highest = highest_epoch(topics)
        # Add the backup's age, so that two restores of one backup get different epochs. The clock alone would not
        # ensure this, because the backup's epochs may already be above the epoch that is derived from the clock.
        age_s = max(0, min(wall_ms // 1000 - self._backup.taken_s, CLOCK_EPOCH_MAX - highest))
        return epoch_records(topics, first_epoch(highest + age_s, wall_ms))

    def on_image(self, image: MetadataImage, _old: MetadataImage) -> None:
        """Delete the file once the committed metadata has the new epochs."""
        if not self._is_done and image.offset >= self._backup.metadata_offset and not self._has_old_epochs(image):
            self._is_done = True
            with suppress(OSError):  # the next start deletes a file that is left
                self._files.unlink(self._path)

    def _has_old_epochs(self, image: MetadataImage) -> bool:
        """Return whether a topic of the backup has a partition whose epoch has not been raised."""
        before = self._backup.epochs or {}
        now = _lowest_epochs(image)
        # A restore raises the epochs by at least HISTORY_GAP. Require only half of that, because the active controller
        # may have started from a backup with slightly lower epochs than this node's backup.
        return any(now[id] - before[id] < HISTORY_GAP // 2 for id in before.keys() & now.keys())


def _lowest_epochs(image: MetadataImage) -> dict[str, int]:
    return {
        topic.id.hex(): min(partition.leader_epoch for partition in topic.partitions)
        for topic in image.topics_by_id.values()
        if topic.partitions
    }
