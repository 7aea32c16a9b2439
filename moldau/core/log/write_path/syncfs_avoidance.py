"""Decides when an occasional round of several files syncs them one by one instead of using syncfs.

syncfs also writes all other dirty pages of the file system: those of page-cache topics and of other processes. Under a
steady load on many partitions, few of them collect between two calls. A rare call can find gigabytes, and every
producer of the directory waits for them. So such a round syncs each file, as long as that adds few syncs overall.
"""

from __future__ import annotations

ROUNDS_PER_EXTRA_SYNC = 4
REMEMBERED_ROUNDS = 256


class SyncfsAvoidance:
    """Keeps a budget for extra syncs, to which each round adds. At most `syncs_max` syncs may replace one syncfs."""

    __slots__ = ("_credit", "_syncs_max")

    def __init__(self, syncs_max: int) -> None:
        self._syncs_max = syncs_max
        self._credit = 0

    def admit(self, syncs: int, *, has_metadata: bool) -> bool:
        """Count a round that needs `syncs` separate syncs, and return whether it can afford them.

        A sync of the metadata log costs nothing, so that administrative requests do not change how records are synced.
        A round is charged even if it ends up using syncfs, so that a steady load keeps using syncfs.
        """
        extra = max(0, min(syncs, self._syncs_max) - 1 - has_metadata)
        credit = self._credit + 1 - extra * ROUNDS_PER_EXTRA_SYNC
        self._credit = max(-REMEMBERED_ROUNDS, min(credit, REMEMBERED_ROUNDS))
        return credit >= 0 and syncs <= self._syncs_max
