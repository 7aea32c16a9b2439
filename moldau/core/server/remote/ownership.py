"""Keeps a cluster that was restored from a backup from writing to the bucket, where the original may still write.

A restored node stores the value that the takeover setting had at its first start: in a file, and through the active
controller in the metadata, for nodes that are added later. The cluster writes again once the setting has another value.

The active controller also claims the prefix, and stores that it has seen the claim. From then on a store without one
is a wrong store, such as an empty mount point, and not a new one.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from moldau.core.base.files import Files
from moldau.core.log.file_names import REMOTE_RESTORED_FILE
from moldau.core.log.remote.bucket import Writer
from moldau.core.log.remote.config import TAKEOVER
from moldau.core.log.remote.jobs import ClaimPrefix, JobRunner
from moldau.core.log.remote.object_store import NotOwner
from moldau.core.metadata.configs.remote_topics import CLAIMED, RESTORED, cluster_problem, remote_record
from moldau.core.metadata.image.metadata_image import CLUSTER_DEFAULT, MetadataImage, ResourceType

if TYPE_CHECKING:
    from moldau.core.metadata.controller.quorum_controller import QuorumController


class Ownership:
    def __init__(self, controller: QuorumController, run: JobRunner, files: Files, directory: str) -> None:
        """Raises OSError."""
        self._controller = controller
        self._run = run
        self._is_claiming = False
        self._claim_ms = 0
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
        return Writer(image.cluster_id, takeover, is_restored, _has_seen_claim(image))

    def publish(self) -> None:
        """Store the node's knowledge in the metadata, if it is the active controller."""
        controller = self._controller
        if controller.writer.active and self._restored_at is not None:
            latest = controller.latest
            if _takeover(latest) == self._restored_at != latest.config(*RESTORED).get(TAKEOVER):
                controller.writer.append([remote_record(RESTORED, TAKEOVER, self._restored_at)])

    def claim(self, now_ms: int, retry_ms: int) -> None:
        """Claim the prefix of a new cluster or after a takeover, if this node is the active controller."""
        controller = self._controller
        if not controller.writer.active or self._is_claiming or now_ms < self._claim_ms:
            return
        if not _has_seen_claim(controller.latest) and cluster_problem(controller.image) is None:
            self._is_claiming, writer = True, self.writer
            self._run(ClaimPrefix(writer), partial(self._claimed, writer.takeover, now_ms + retry_ms))

    def _claimed(self, takeover: str, retry_at_ms: int, _: None, failure: BaseException | None) -> None:
        self._is_claiming = False
        if failure is not None and not isinstance(failure, NotOwner):
            self._claim_ms = retry_at_ms  # the partitions report an outage
        elif self._controller.writer.active:
            self._controller.writer.append([remote_record(CLAIMED, TAKEOVER, takeover)])


def _has_seen_claim(image: MetadataImage) -> bool:
    return image.config(*CLAIMED).get(TAKEOVER) == _takeover(image)


def _takeover(image: MetadataImage) -> str:
    return image.config(ResourceType.BROKER, CLUSTER_DEFAULT).get(TAKEOVER, "").strip()
