"""Deletes the remote objects of deleted topics, one topic at a time, on the active controller."""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING

from moldau.core.log.remote.config import URL, RemoteConfig
from moldau.core.log.remote.jobs import DeleteTopic, JobRunner
from moldau.core.log.remote.object_store import NotOwner
from moldau.core.metadata.configs.remote_topics import DELETIONS, remote_record
from moldau.core.server.remote.ownership import STAMP_WAIT, Ownership

if TYPE_CHECKING:
    from moldau.core.metadata.controller.quorum_controller import QuorumController

log = logging.getLogger("moldau.server")

OVERDUE_MS = 5000


class TopicPurge:
    """Deletes the folders of deleted topics from remote storage.

    Each folder is deleted twice: at once, and again after `purge_ms`. The second pass removes any objects that a former
    leader was still uploading.
    """

    def __init__(self, controller: QuorumController, run: JobRunner, ownership: Ownership) -> None:
        self._controller = controller
        self._run = run
        self._ownership = ownership
        # The time of each folder's second deletion pass.
        self._last_pass_ms: dict[str, int] = {}
        self._is_running = False
        self._retry_ms = 0
        self._delayed = ""  # avoids logging twice that a folder's deletion is delayed
        # If the controller uses a different store, deleted folders may remain in this node's store. A warning was
        # already logged for these folders.
        self._strays: set[str] = set()
        # Used to notice that the active controller is late with a deletion. It holds the time when this node first saw
        # each deletion.
        self._seen_ms: dict[str, int] = {}
        self.problem = ""

    def tick(self, now_ms: int, config: RemoteConfig) -> None:
        """Start deleting the next folder that is due. A node that is not the active controller only logs warnings."""
        controller = self._controller
        # Only committed deletions count.
        folders = controller.image.config(*DELETIONS) if controller.writer.active else {}
        self._last_pass_ms = {folder: ms for folder, ms in self._last_pass_ms.items() if folder in folders}
        self._warn_of_other_store()
        if not folders:
            self._report(self._overdue(now_ms, config))
        if self._is_running or now_ms < self._retry_ms:
            return
        for folder in folders:
            if folder in controller.latest.config(*DELETIONS) and self._last_pass_ms.get(folder, 0) <= now_ms:
                self._is_running = True
                self._run(DeleteTopic(folder, self._ownership.writer), partial(self._done, folder, now_ms, config))
                return

    def _warn_of_other_store(self) -> None:
        """Warn once per deleted topic that its objects may remain, if the controller uses another store."""
        folders = set(self._controller.image.config(*DELETIONS)) if self._ownership.has_other_url else set()
        for folder in sorted(folders - self._strays):
            log.warning(
                "the objects of the deleted topic %s may stay in this node's store: %s. Fix that first. If `moldau "
                "remote list` still shows the objects, run `moldau remote restore`, and delete the topic again",
                *(folder, self._ownership.url_problem),
            )
        self._strays = folders

    def _overdue(self, now_ms: int, config: RemoteConfig) -> str:
        """Return a message if the active controller is late in purging a deleted topic, and "" otherwise.

        The controller may not report the delay itself: health checks ask only brokers, and the controller may not have
        tiered storage configured.
        """
        seen = self._seen_ms
        self._seen_ms = {folder: seen.get(folder, now_ms) for folder in self._controller.image.config(*DELETIONS)}
        patience_ms = 2 * (config.purge_ms + config.task_interval_ms) + OVERDUE_MS
        if late := [folder for folder, since_ms in self._seen_ms.items() if now_ms - since_ms > patience_ms]:
            return f"the active controller has not deleted the objects of {late[0]} yet: check its log and its {URL}"
        return ""

    def _report(self, problem: str) -> None:
        if problem and problem != self.problem:
            log.warning("%s", problem)
        self.problem = problem

    def _done(
        self, folder: str, now_ms: int, config: RemoteConfig, is_deleted: bool | None, failure: BaseException | None
    ) -> None:
        """Handle the result of deleting a folder: retry, schedule the second pass, or record it as done."""
        self._is_running = False
        if failure is not None and not isinstance(failure, NotOwner):
            self._report(f"the objects of the deleted topic {folder} cannot be deleted: {failure}")
            self._retry_ms = now_ms + config.task_interval_ms
            return
        self.problem = ""
        if failure is None and not is_deleted:
            if folder != self._delayed:
                log.info("the objects of the deleted topic %s stay until %s", folder, STAMP_WAIT)
            self._delayed, self._retry_ms = folder, now_ms + config.task_interval_ms
            return
        # Another cluster owns the store, so give up for good. If the deletion stayed pending and this cluster later
        # took over the store, it would delete the other cluster's objects.
        if failure is not None:
            log.warning(
                "the objects of the deleted topic %s stay in the store, because this cluster does not own the "
                "prefix. To delete them after a takeover, run `moldau remote restore`, and delete the topic again",
                folder,
            )
        if failure is not None or folder in self._last_pass_ms:
            self._controller.writer.append([remote_record(DELETIONS, folder, None)])
        else:
            self._last_pass_ms[folder] = now_ms + config.purge_ms
        self.tick(now_ms, config)
