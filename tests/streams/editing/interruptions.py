"""Gives a test driver what only a cluster has: retention, `diff`, and rebuilds beside the running program."""

import math
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from unittest.mock import patch

from moldau.streams.editing.editor import ProgramEditor
from moldau.streams.editing.memory_storage import MemoryStorage
from moldau.streams.editing.replay import ReplayResources
from moldau.streams.editing.report import edit_report
from moldau.streams.editing.storage import TopicExtent


class Killed(Exception):
    pass


def diff(driver, app):
    """Return what `moldau streams diff` would report for an edited program."""
    reports = []

    def report(editor, storage, _mode, resources):
        reports.append(edit_report(editor.compare(storage), storage, resources))
        raise Killed

    with patch.object(ProgramEditor, "prepare", report), suppress(Killed):
        driver.restart(app)
    return reports[0]


def rebuild_beside(driver, app, checkpoints=None):
    """Start a rebuild while the program runs. Kill it after some checkpoints, or else when it waits to take over."""
    save = MemoryStorage.replace_records
    rebuild = ProgramEditor._rebuild
    numbers = count(1)

    def save_and_count(*arguments):
        save(*arguments)
        if next(numbers) == checkpoints:
            raise Killed

    def rebuild_without_start(*arguments):
        rebuild(*arguments)
        raise Killed

    with (
        patch.multiple(MemoryStorage, is_running=lambda _: True, replace_records=save_and_count),
        patch.object(MemoryStorage, "exclusive", side_effect=Killed),
        patch.object(ProgramEditor, "_rebuild", rebuild_without_start),
        patch("moldau.streams.testing.ReplayResources", partial(ReplayResources, checkpoint_s=0)),
        patch("moldau.streams.editing.rebuild._CHECKPOINT_SHARE", math.inf),
        suppress(Killed),
    ):
        driver.restart(app, rebuild=True)
    driver.restart()


@contextmanager
def expired(before_ms, topics=("in",)):
    """Hide the records at the start of each partition whose timestamps are before this time."""

    def extent(storage, topic):
        def start(records):
            kept = (at for at, record in enumerate(records) if topic not in topics or record.timestamp >= before_ms)
            return next(kept, len(records))

        return TopicExtent("", [range(start(records), len(records)) for records in storage.log(topic)])

    with patch.object(MemoryStorage, "extent", extent):
        yield
