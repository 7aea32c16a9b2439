"""Keeps a restored cluster from writing to a remote store that the original cluster may still use.

An operator lets a restored cluster write again by a "takeover", which means giving the takeover setting a new value.
Three situations must be detected.

Restored backups: at its first start, a restored node records the current value of the takeover setting in a file. The
active controller copies that value into the metadata, for nodes that are added later. The cluster does not write to the
store while the setting still has that value.

Wrong stores: the active controller writes a marker object, the "claim", into the store, and records in the metadata
that it has seen the claim. From then on, a store without a claim is treated as the wrong store (for example, an empty
mount point), and not as a new one. A copy of the store contains the claim too, so the controller also records the
store's URL. A node with a different URL neither uploads nor deletes.

Disk snapshots: a node cannot tell that it was started from a snapshot. The controller therefore regularly commits a
timestamp (a "stamp") to the metadata, and then writes that stamp into the claim. If the claim has a later stamp than
the metadata, the cluster was restored. Detecting this takes some minutes, so a node deletes no remote records until
there is a stamp later than its own start.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING

from moldau.core.base.clock import Clock
from moldau.core.base.files import Files
from moldau.core.log.file_names import REMOTE_RESTORED_FILE
from moldau.core.log.remote.bucket import Writer
from moldau.core.log.remote.config import ENABLE, TAKEOVER, URL, RemoteConfig
from moldau.core.log.remote.jobs import ClaimPrefix, JobRunner
from moldau.core.log.remote.object_store import Conflict, NotOwner, Superseded
from moldau.core.metadata.configs.remote_topics import CLAIMED, RESTORED, cluster_problem, remote_record
from moldau.core.metadata.image.metadata_image import CLUSTER_DEFAULT, MetadataImage, ResourceType

if TYPE_CHECKING:
    from moldau.core.metadata.controller.quorum_controller import QuorumController

log = logging.getLogger("moldau.server")

STAMPS = "stamps"
# A controller waits this many intervals before it first writes a timestamp into the store's ownership file. The
# controller may have been started from a disk snapshot. The wait then lets the original cluster write a newer timestamp
# first, which reveals the restore.
FIRST_STAMP_INTERVALS = 3
STAMP_WAIT = "the cluster has verified that it is not running on a disk snapshot (a few minutes after startup)"


class Ownership:
    """Tracks whether this cluster owns the remote store.

    On the active controller, it also renews the claim: the object in the store that names the owner.
    """

    def __init__(
        self, controller: QuorumController, run: JobRunner, files: Files, clock: Clock, directory: str, url: str
    ) -> None:
        """Read this node's restore marker from `directory`. Raise OSError if it exists but is unreadable."""
        self._clock = clock
        self._started_ms = clock.monotonic_ms()  # monotonic, because the wall clock may be corrected after a start
        self._url = url
        self._controller = controller
        self._run = run
        self._is_claiming = False
        self._claim_ms = 0
        # The value of the takeover setting when this node last tried to claim the store. A new value triggers another
        # attempt at once. It is None if this node is not the active controller.
        self._claimed_for: str | None = None
        self._active_ms = 0
        self.problem = ""  # why this node, as the active controller, cannot use the store
        self._files = files
        self._path = f"{directory}/{REMOTE_RESTORED_FILE}"
        self._restored_at = files.read_file(self._path).decode(errors="replace") if files.exists(self._path) else None

    def note_restored(self, image: MetadataImage) -> None:
        """Mark this node on disk as restored. The mark blocks remote writes until an operator allows them.

        Raise OSError if the file cannot be written.
        """
        self._restored_at = _takeover(image)
        self._files.write_file(self._path, self._restored_at.encode())

    @property
    def writer(self) -> Writer:
        """This cluster's identity and restore state.

        They are checked against the remote store's owner before a write.
        """
        image = self._controller.image
        takeover = _takeover(image)
        is_restored = takeover in (self._restored_at, image.config(*RESTORED).get(TAKEOVER))
        started_ms = self._clock.wall_ms() - (self._clock.monotonic_ms() - self._started_ms)
        return Writer(
            image.cluster_id,
            takeover,
            is_restored,
            has_seen_claim=_has_seen_claim(image),
            stamps=_stamps(image),
            started_ms=started_ms,
        )

    @property
    def has_other_url(self) -> bool:
        """Whether the active controller uses another store than this node."""
        return self._controller.image.config(*CLAIMED).get(URL, self._url) != self._url

    @property
    def url_problem(self) -> str:
        """The reason why this node must not upload or delete, or "" if it uses the active controller's store."""
        named = self._controller.image.config(*CLAIMED).get(URL)
        if named is None:
            return f"the active controller has not published a store URL. Set {ENABLE} and {URL} on every controller"
        return "" if named == self._url else f"the active controller has {URL}={named}. Use one URL on all nodes"

    def publish(self) -> None:
        """Record the store's URL and any restore in the metadata, if this node is the active controller."""
        controller = self._controller
        is_named = controller.latest.config(*CLAIMED).get(URL) == self._url
        if controller.writer.active and not is_named and cluster_problem(controller.latest) is None:
            controller.writer.append([remote_record(CLAIMED, URL, self._url)])
        if controller.writer.active and self._restored_at is not None:
            latest = controller.latest
            if _takeover(latest) == self._restored_at != latest.config(*RESTORED).get(TAKEOVER):
                controller.writer.append([remote_record(RESTORED, TAKEOVER, self._restored_at)])

    def claim(self, now_ms: int, wall_ms: int, config: RemoteConfig) -> None:
        """Renew the cluster's claim on the remote store, if a renewal is due.

        The claim is an object that identifies the store's owner. Only the active controller writes it.
        """
        controller = self._controller
        if not controller.writer.active:
            self._claimed_for = None
            self.problem = ""
            return
        if self._claimed_for is None:
            self._active_ms = now_ms
        is_due = now_ms >= self._claim_ms or _takeover(controller.image) != self._claimed_for
        if is_due and not self._is_claiming and cluster_problem(controller.image) is None:
            writer = self.writer
            self._is_claiming = True
            self._claimed_for = writer.takeover
            is_settled = now_ms - self._active_ms >= FIRST_STAMP_INTERVALS * config.claim_interval_ms
            stamp = max(wall_ms, writer.stamps[1] + 1) if is_settled else None
            self._claim_ms = now_ms + config.task_interval_ms  # the time of the retry, if this attempt fails
            self._run(ClaimPrefix(writer), partial(self._claimed, writer, stamp, now_ms + config.claim_interval_ms))

    def _claimed(self, writer: Writer, stamp: int | None, next_ms: int, _: None, failure: BaseException | None) -> None:
        """Record the result of claiming the remote store in the metadata, and schedule the next attempt.

        After a success, the timestamp `stamp` is also committed to the metadata. The next attempt copies `stamp` into
        the claim, which is the object that identifies the store's owner.
        """
        self._is_claiming = False
        problem = "" if failure is None or isinstance(failure, Conflict | NotOwner | Superseded) else str(failure)
        if problem and problem != self.problem:
            log.warning("tiered storage cannot use its store: %s", problem)
        self.problem = problem
        latest = self._controller.latest
        is_active = self._controller.writer.active
        if not is_active or _takeover(latest) != writer.takeover or _stamps(latest) != writer.stamps:
            return
        if failure is not None and not isinstance(failure, NotOwner | Superseded):
            return
        self._claim_ms = next_ms
        records = [] if _has_seen_claim(latest) else [remote_record(CLAIMED, TAKEOVER, writer.takeover)]
        if isinstance(failure, Superseded):
            records.append(remote_record(RESTORED, TAKEOVER, writer.takeover))
        elif failure is None and stamp is not None:
            records.append(remote_record(CLAIMED, STAMPS, f"{writer.stamps[1]},{stamp}"))
        if records:
            self._controller.writer.append(records)


def _stamps(image: MetadataImage) -> tuple[int, int]:
    """Return the timestamp last written into the remote store's ownership file, and the one to write next."""
    written, following = image.config(*CLAIMED).get(STAMPS, "0,0").split(",")
    return int(written), int(following)


def _has_seen_claim(image: MetadataImage) -> bool:
    """Return whether the cluster has seen the store's ownership file since the takeover setting last changed."""
    return image.config(*CLAIMED).get(TAKEOVER) == _takeover(image)


def _takeover(image: MetadataImage) -> str:
    """Return the value of the setting with which an operator lets this cluster take over the remote store."""
    return image.config(ResourceType.BROKER, CLUSTER_DEFAULT).get(TAKEOVER, "").strip()
