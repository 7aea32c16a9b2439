"""Deletes the remote objects of deleted topics, one topic at a time, on the active controller."""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING

from moldau.core.base.clock import Clock
from moldau.core.log.remote.config import URL, RemoteConfig
from moldau.core.log.remote.jobs import DeleteTopic, JobRunner, MarkDeleted
from moldau.core.log.remote.manifest import Deletion
from moldau.core.log.remote.object_store import NotOwner
from moldau.core.metadata.configs.remote_topics import DELAYED, DELETIONS, remote_record
from moldau.core.metadata.topics.deleted_topics import DeletedTopic, deleted_topics, purge_records
from moldau.core.services.tiering.ownership import STAMP_WAIT, Ownership
from moldau.security.tenants.tenant import owner_of

if TYPE_CHECKING:
    from moldau.core.metadata.controller.quorum_controller import QuorumController

log = logging.getLogger("moldau.server")

OVERDUE_MS = 5000
_NOT_OWNED = (
    "the objects of the deleted topic %s stay in the store, because another cluster owns the prefix or has restored "
    "the topic. To delete them after a takeover, run `moldau remote restore`, and delete the topic again"
)


class TopicPurge:
    """Deletes the folders of deleted topics from remote storage.

    A folder whose deletion is delayed gets a marker in the bucket. At the deadline it is marked again, which checks
    that no other cluster has restored the topic meanwhile.

    Each folder is then deleted twice: at once, and again after `purge_ms`. The second pass removes any objects that a
    former leader was still uploading.
    """

    def __init__(self, controller: QuorumController, run: JobRunner, ownership: Ownership, clock: Clock) -> None:
        self._clock = clock
        # The size in bytes of each topic that this node has marked as deleted in the bucket.
        self._sizes: dict[DeletedTopic, int] = {}
        self._controller = controller
        self._run = run
        self._ownership = ownership
        # The time of each folder's second deletion pass.
        self._last_pass_ms: dict[str, int] = {}
        self._is_running = False
        self._retry_ms = 0
        self._delayed = ""  # avoids logging twice that a folder's deletion is delayed
        # If the controller uses a different store, deleted folders may remain in this node's store. This set holds the
        # folders for which a warning was already logged.
        self._strays: set[str] = set()
        # When this node first saw each pending deletion. Used to detect that the active controller is late.
        self._seen_ms: dict[str, int] = {}
        self.problem = ""

    def tick(self, now_ms: int, config: RemoteConfig) -> None:
        """Start deleting the next folder that is due. A node that is not the active controller only logs warnings."""
        controller = self._controller
        # Only committed deletions count.
        folders = controller.image.config(*DELETIONS) if controller.writer.active else {}
        self._last_pass_ms = {folder: ms for folder, ms in self._last_pass_ms.items() if folder in folders}
        self._warn_of_other_store()
        unmarked = self._next_to_mark()
        if not folders and unmarked is None:
            self._report(self._overdue(now_ms, config))
        if self._is_running or now_ms < self._retry_ms:
            return
        for folder in folders:
            if folder in controller.latest.config(*DELETIONS) and self._last_pass_ms.get(folder, 0) <= now_ms:
                self._is_running = True
                self._run(DeleteTopic(folder, self._ownership.writer), partial(self._done, folder, now_ms, config))
                return
        if unmarked is not None:
            self._is_running = True
            deletion = Deletion(unmarked.kept_until_ms, unmarked.leader_epoch)
            job = MarkDeleted(unmarked.folder, self._ownership.writer, deletion)
            self._run(job, partial(self._marked, unmarked, now_ms, config))

    def _next_to_mark(self) -> DeletedTopic | None:
        """Return the next topic to mark as deleted in the bucket, or None.

        A topic is marked after its deletion, and again when its objects are due to be purged. This method also forgets
        the sizes of topics that no longer wait for a purge.
        """
        controller = self._controller
        wall_ms = self._clock.wall_ms()
        committed = set(deleted_topics(controller.image)) if controller.writer.active else set()
        topics = [topic for topic in deleted_topics(controller.latest) if topic in committed]
        self._sizes = {topic: size for topic, size in self._sizes.items() if topic in committed}
        return next((topic for topic in topics if topic not in self._sizes or topic.kept_until_ms <= wall_ms), None)

    def _marked(
        self, topic: DeletedTopic, now_ms: int, config: RemoteConfig, size: int | None, failure: BaseException | None
    ) -> None:
        """Handle the result of marking a topic as deleted in the bucket.

        Its objects are either kept for now or purged. If they belong to another cluster, the deletion is abandoned.
        """
        latest = self._controller.latest
        is_deleted = topic in deleted_topics(latest, topic.folder)  # false if it was restored or purged during the job
        if not self._end_job(topic.folder, now_ms, config, failure) or not is_deleted:
            return
        if failure is not None:
            log.warning(_NOT_OWNED, topic.folder)
            records = [remote_record(DELAYED, topic.folder, None)]
        elif size is None or topic.kept_until_ms <= self._clock.wall_ms():
            records = purge_records(latest, [topic])
        else:
            self._sizes[topic] = size
            records = purge_records(latest, self._over_tenant_limit(topic.folder))
        if not records or self._controller.writer.append(records) is None:
            self.tick(now_ms, config)

    def _over_tenant_limit(self, folder: str) -> list[DeletedTopic]:
        """Return the deleted topics to purge early, because they exceed their tenant's remote storage limit.

        The tenant is the owner of `folder`. The oldest topics are chosen first. The newest always stays, because a
        single topic can exceed the limit a little.
        """
        latest = self._controller.latest
        tenant = owner_of(latest.tenants, folder)
        if tenant is None or (limit := tenant.limits.remote_storage_bytes) is None:
            return []
        topics = deleted_topics(latest, tenant.prefix)
        excess = []
        total = sum(self._sizes.get(topic, 0) for topic in topics)
        for topic in topics[:-1]:
            if total > limit:
                log.warning("%s is purged early: its tenant's deleted topics exceed %d bytes", topic.folder, limit)
                total -= self._sizes.get(topic, 0)
                excess.append(topic)
        return excess

    def _warn_of_other_store(self) -> None:
        """Warn once per deleted topic that its objects may remain, if the controller uses another store."""
        image = self._controller.image
        folders = {*image.config(*DELETIONS), *image.config(*DELAYED)} if self._ownership.has_other_url else set()
        for folder in sorted(folders - self._strays):
            log.warning(
                "the objects of the deleted topic %s may stay in this node's store: %s. Fix that first. If `moldau "
                "remote list` still shows the objects, run `moldau remote restore`, and delete the topic again",
                folder,
                self._ownership.url_problem,
            )
        self._strays = folders

    def _overdue(self, now_ms: int, config: RemoteConfig) -> str:
        """Return a message if the active controller is late in purging a deleted topic, and "" otherwise.

        The controller may not report the delay itself: health checks ask only brokers, and the controller may not have
        tiered storage configured.
        """
        seen = self._seen_ms
        image = self._controller.image
        expired = [topic.folder for topic in deleted_topics(image) if topic.kept_until_ms <= self._clock.wall_ms()]
        self._seen_ms = {folder: seen.get(folder, now_ms) for folder in (*image.config(*DELETIONS), *expired)}
        patience_ms = 2 * (config.purge_ms + config.task_interval_ms) + OVERDUE_MS
        if late := [folder for folder, since_ms in self._seen_ms.items() if now_ms - since_ms > patience_ms]:
            return f"the active controller has not deleted the objects of {late[0]} yet: check its log and its {URL}"
        return ""

    def _report(self, problem: str) -> None:
        if problem and problem != self.problem:
            log.warning("%s", problem)
        self.problem = problem

    def _end_job(self, folder: str, now_ms: int, config: RemoteConfig, failure: BaseException | None) -> bool:
        """Note that a job has ended. If the store has failed, schedule a retry and return False."""
        self._is_running = False
        if failure is not None and not isinstance(failure, NotOwner):
            self._report(f"the objects of the deleted topic {folder} cannot be deleted: {failure}")
            self._retry_ms = now_ms + config.task_interval_ms
            return False
        self.problem = ""
        return True

    def _done(
        self, folder: str, now_ms: int, config: RemoteConfig, is_deleted: bool | None, failure: BaseException | None
    ) -> None:
        """Handle the result of deleting a folder: retry, schedule the second pass, or record it as done."""
        if not self._end_job(folder, now_ms, config, failure):
            return
        if failure is None and not is_deleted:
            if folder != self._delayed:
                log.info("the objects of the deleted topic %s stay until %s", folder, STAMP_WAIT)
            self._delayed = folder
            self._retry_ms = now_ms + config.task_interval_ms
            return
        # Another cluster owns the store, so give up for good. If the deletion stayed pending and this cluster later
        # took over the store, it would delete the other cluster's objects.
        if failure is not None:
            log.warning(_NOT_OWNED, folder)
        if failure is not None or folder in self._last_pass_ms:
            self._controller.writer.append([remote_record(DELETIONS, folder, None)])
        else:
            self._last_pass_ms[folder] = now_ms + config.purge_ms
        self.tick(now_ms, config)
