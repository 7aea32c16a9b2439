"""Tells the active controller which subjects a tenant gets, so that it can copy their ACLs."""

from __future__ import annotations

import json
from collections.abc import Sequence

from moldau.core.base.errors import Refusal, some_of
from moldau.core.metadata.configs.config_records import too_long
from moldau.core.metadata.controller.quorum_controller import QuorumController
from moldau.core.protocol.mirrors import SUBJECT_NAMES, MirrorProblem
from moldau.core.services.mirror.source import MirrorSource
from moldau.core.services.mirror.sync_job import Steps, SyncFailed


def report_subjects(
    controller: QuorumController, source: MirrorSource, names: Sequence[str]
) -> Steps[list[MirrorProblem]]:
    """Store the names in the mirror's settings. Return a note if some do not fit."""
    count = len(names)
    while too_long(text := json.dumps(names[:count])):
        count = count * 9 // 10
    if text != source.config.subject_names:
        outcome = yield controller.set_mirror_status(source.name, SUBJECT_NAMES, text)
        if isinstance(outcome, Refusal):
            raise SyncFailed(f"cannot report the subjects to the controller: {outcome.message or outcome.code.name}")
    note = f"there are too many subjects to copy all their ACLs; grant rights on these here: {some_of(names[count:])}"
    return [MirrorProblem(note, is_note=True)] if names[count:] else []
