"""Stops `moldau up` if the broker's data disappears, or if a run with --once cannot finish."""

from __future__ import annotations

import asyncio
import os

from moldau.cli.common.errors import CliError
from moldau.cli.common.platform_file import PartKind
from moldau.cli.platform.supervisor import PlatformSupervisor

_POLL_S = 0.5
_ONCE_FAILURES_MAX = 5


async def watchdog(supervisor: PlatformSupervisor, *, once: bool) -> None:
    """Watch the platform until cancelled, and raise CliError if the broker's data disappears.

    With `once`, also raise CliError if the broker or the registry keeps failing.
    """
    while True:
        _check_data(supervisor)
        for part in supervisor.of_kind(PartKind.BROKER, PartKind.REGISTRY) if once else ():
            if part.failures >= _ONCE_FAILURES_MAX:  # give up, because --once would wait for this process forever
                log = supervisor.state.logs / f"{part.spec.name}.log"
                raise CliError(f"{part.spec.name} keeps failing: {part.error}", hint=f"its output is in {log}")
        await asyncio.sleep(_POLL_S)


def _check_data(supervisor: PlatformSupervisor) -> None:
    """Raise CliError if the running broker's data directories were deleted or moved.

    Such a broker would keep acknowledging records, and write them to open files that vanish when it stops.
    """
    for part in supervisor.of_kind(PartKind.BROKER):
        directories = part.checked.data_dirs
        # Stop only if all directories are gone, because the broker survives the loss of some of them.
        if part.was_ready.is_set() and directories and all(map(_is_deleted, directories)):
            raise CliError(
                f"the broker's data in {', '.join(directories)} was deleted or moved while it was running",
                hint="the platform has stopped, because new records would be lost; `moldau up` starts it again",
            )


def _is_deleted(directory: str) -> bool:
    """Return whether a data directory is gone, judging by its file meta.properties."""
    try:
        os.stat(os.path.join(directory, "meta.properties"))
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False
