"""Deletes the objects of deleted topics. It runs on the active controller, one topic at a time."""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING

from moldau.core.log.remote.config import RemoteConfig
from moldau.core.log.remote.jobs import DeleteTopic, JobRunner
from moldau.core.log.remote.object_store import NotOwner
from moldau.core.metadata.configs.remote_topics import DELETIONS, remote_record
from moldau.core.server.remote.ownership import Ownership

if TYPE_CHECKING:
    from moldau.core.metadata.controller.quorum_controller import QuorumController

log = logging.getLogger("moldau.server")


class TopicPurge:
    """A folder is deleted at once, and again after `purge_ms`, when no former leader can still be uploading."""

    def __init__(self, controller: QuorumController, run: JobRunner, ownership: Ownership) -> None:
        self._controller = controller
        self._run = run
        self._ownership = ownership
        self._last_pass_ms: dict[str, int] = {}  # by folder, once the first pass has succeeded
        self._is_running = False
        self._retry_ms = 0
        self.problem = ""

    def tick(self, now_ms: int, config: RemoteConfig) -> None:
        controller = self._controller
        # Only committed deletions count.
        folders = controller.image.config(*DELETIONS) if controller.writer.active else {}
        self._last_pass_ms = {folder: ms for folder, ms in self._last_pass_ms.items() if folder in folders}
        if not folders:
            self.problem = ""
        if self._is_running or now_ms < self._retry_ms:
            return
        for folder in folders:
            if folder in controller.latest.config(*DELETIONS) and self._last_pass_ms.get(folder, 0) <= now_ms:
                self._is_running = True
                self._run(DeleteTopic(folder, self._ownership.writer), partial(self._done, folder, now_ms, config))
                return

    def _done(self, folder: str, now_ms: int, config: RemoteConfig, _: None, failure: BaseException | None) -> None:
        self._is_running = False
        if failure is not None and not isinstance(failure, NotOwner):
            problem = f"the objects of the deleted topic {folder} cannot be deleted: {failure}"
            if problem != self.problem:
                log.warning("%s", problem)
            self.problem, self._retry_ms = problem, now_ms + config.task_interval_ms
            return
        self.problem = ""
        if failure is not None:  # a later takeover must not delete what another cluster has written
            log.warning("the objects of the deleted topic %s stay in the store: %s", folder, failure)
        if failure is not None or folder in self._last_pass_ms:
            self._controller.writer.append([remote_record(DELETIONS, folder, None)])
        else:
            self._last_pass_ms[folder] = now_ms + config.purge_ms
        self.tick(now_ms, config)
