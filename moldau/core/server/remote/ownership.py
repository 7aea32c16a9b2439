"""Keeps a cluster that was restored from a backup from writing to the bucket, where the original may still write.

A restored node stores the value that the takeover setting had at its first start: in a file, and through the active
controller in the metadata, for nodes that are added later. The cluster writes again once the setting has another value.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from moldau.core.base.files import Files
from moldau.core.log.file_names import REMOTE_RESTORED_FILE
from moldau.core.log.remote.bucket import Writer
from moldau.core.log.remote.config import TAKEOVER
from moldau.core.metadata.configs.remote_topics import RESTORED, remote_record
from moldau.core.metadata.image.metadata_image import CLUSTER_DEFAULT, MetadataImage, ResourceType

if TYPE_CHECKING:
    from moldau.core.metadata.controller.quorum_controller import QuorumController


class Ownership:
    def __init__(self, controller: QuorumController, files: Files, directory: str) -> None:
        """Raises OSError."""
        self._controller = controller
        self._files = files
        self._path = f"{directory}/{REMOTE_RESTORED_FILE}"
        self._restored_at = files.read_file(self._path).decode(errors="replace") if files.exists(self._path) else None

    def note_restored(self, image: MetadataImage) -> None:
        """Raises OSError."""
        self._restored_at = _takeover(image)
        self._files.write_file(self._path, self._restored_at.encode())

    @property
    def writer(self) -> Writer:
        image = self._controller.image
        takeover = _takeover(image)
        is_restored = takeover in (self._restored_at, image.config(*RESTORED).get(TAKEOVER))
        return Writer(image.cluster_id, takeover, is_restored)

    def publish(self) -> None:
        """Store the node's knowledge in the metadata, if it is the active controller."""
        controller = self._controller
        if controller.writer.active and self._restored_at is not None:
            latest = controller.latest
            if _takeover(latest) == self._restored_at != latest.config(*RESTORED).get(TAKEOVER):
                controller.writer.append([remote_record(RESTORED, TAKEOVER, self._restored_at)])


def _takeover(image: MetadataImage) -> str:
    return image.config(ResourceType.BROKER, CLUSTER_DEFAULT).get(TAKEOVER, "").strip()
