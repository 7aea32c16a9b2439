"""Process diagnostics for a bug report: threads, tasks, directories and settings.

Stacks contain code locations but no values. The values of secret and unknown settings are hidden.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import traceback
from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from moldau.core.base.options import HIDDEN
from moldau.core.config.node_config import options
from moldau.core.config.sasl_config import is_secret, listener_options
from moldau.core.metadata.topics.topic_names import SHARE_STATE

if TYPE_CHECKING:
    from moldau.core.config.node_config import NodeConfig
    from moldau.core.log.log_dirs.log_manager import LogManager
    from moldau.core.metadata.controller.quorum_controller import QuorumController

FRAMES_MAX = 40
TASKS_MAX = 1000


def process_diagnostics(
    configs: NodeConfig, directories: LogManager, controller: QuorumController, loop: asyncio.AbstractEventLoop
) -> dict[str, object]:
    return {
        "settings": redacted_settings(configs.given),
        "threads": _threads(),
        "tasks": _tasks(loop),
        "directories": [_directory(directory) for directory in directories.opened],
        # `moldau backup` depends on the next two keys.
        "nodes": len({*controller.image.brokers, *controller.quorum.voters.ids}),
        "has_share_state": SHARE_STATE in controller.image.topics_by_name,
    }


def redacted_settings(given: Mapping[str, str]) -> dict[str, str]:
    """Return the settings with the values of secret and unknown keys hidden."""
    known = {**options(), **listener_options(given)}
    return {
        key: text if key in known and not known[key].secret and not is_secret(key) else HIDDEN
        for key, text in sorted(given.items())
    }


def _threads() -> dict[str, list[str]]:
    """Return the current stack of each thread, as code locations."""
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    return {
        f"{names.get(ident, '?')} ({ident})": [
            f"{frame.filename}:{frame.lineno} {frame.name}"
            for frame in traceback.StackSummary.extract(
                traceback.walk_stack(frame), limit=FRAMES_MAX, lookup_lines=False
            )
        ]
        for ident, frame in sys._current_frames().items()
    }


def _tasks(loop: asyncio.AbstractEventLoop) -> dict[str, int]:
    """Return the number of asyncio tasks that wait at each code location."""
    counts: Counter[str] = Counter()
    for task in list(asyncio.all_tasks(loop))[:TASKS_MAX]:
        stack = task.get_stack(limit=1)
        where = f"{stack[0].f_code.co_filename}:{stack[0].f_lineno}" if stack else "done"
        counts[where] += 1
    return dict(counts)


def _directory(directory: Any) -> dict[str, object]:
    """Describe a log directory's state, size and free space for the diagnostics."""
    try:
        total, free = directory.space()
    except OSError:
        total = free = -1
    return {
        "path": directory.path,
        "offline": directory.offline,
        "problem": directory.problem,
        "clean_start": directory.clean,
        "partitions": len(directory.logs),
        "bytes": sum(log.size for log in directory.logs.values()),
        "space": total,
        "free": free,
    }
