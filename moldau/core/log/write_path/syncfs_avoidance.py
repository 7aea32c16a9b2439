"""Decides when several dirty files should be synced one by one instead of with one syncfs call.

syncfs also writes all other dirty pages of the file system, including the pages of page-cache topics and of other
processes. This is harmless if syncfs is called all the time, because few pages become dirty between two calls. But a
rare call may have to write gigabytes, and every producer of the directory waits for it. So the files are synced
separately if syncfs would be called only rarely.
"""

from __future__ import annotations

ROUNDS_PER_EXTRA_SYNC = 4
REMEMBERED_ROUNDS = 256


class SyncfsAvoidance:
    """Limits how often separate syncs may replace a syncfs.

    This works like a token bucket. Each round (one flush of all dirty files) earns credit, and each extra sync spends
    credit. At most `syncs_max` syncs may replace one syncfs.
    """

    __slots__ = ("_credit", "_syncs_max")

    def __init__(self, syncs_max: int) -> None:
        self._syncs_max = syncs_max
        self._credit = 0

    def admit(self, syncs: int, *, has_metadata: bool) -> bool:
        """Return whether to sync the dirty files separately, instead of with one syncfs.

        `syncs` is the number of separate syncs that the files need.

        A token bucket limits separate syncs, and each call of this method refills it a little. Tokens are spent even if
        the result is False, so that a steady load on many files keeps using syncfs. A sync of the metadata log
        (`has_metadata`) is free, so that administrative requests do not change how records are synced.
        """
        if has_metadata and self._syncs_max > 1:  # a limit of 1 turns separate syncs off
            syncs -= 1
        extra = max(0, min(syncs, self._syncs_max) - 1)
        credit = self._credit + 1 - extra * ROUNDS_PER_EXTRA_SYNC
        self._credit = max(-REMEMBERED_ROUNDS, min(credit, REMEMBERED_ROUNDS))
        return credit >= 0 and syncs <= self._syncs_max
