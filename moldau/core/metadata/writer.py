"""Metadata as it is decided, appended, replayed and committed: the state machine behind the quorum.

    decide over `latest` -> append -> replay into the next `latest` -> ... agreed -> publish `image`, answer

`latest` is what was appended, `image` what is committed; both are immutable, so taking back an append that failed is
going back to the image before it: the same as loading what the log still holds, without reading it. An answer
that changes nothing still waits for what it was decided over. Where another node leads, `image` follows by replay.

What is decided never lives here.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple, TypeVar

from moldau.core.base.clock import Clock
from moldau.core.base.errors import CorruptData, ErrorCode, Refusal, StorageError
from moldau.core.base.pending import Pending
from moldau.core.metadata import elections, features, leadership, records, spares
from moldau.core.metadata.decision import Decision, Record
from moldau.core.metadata.image import ClusterImage
from moldau.core.metadata.loader import Loader, dump
from moldau.core.protocol.stored.metadata import AbortTransactionRecord
from moldau.core.quorum.driver import QuorumDriver
from moldau.core.quorum.entries import Entry
from moldau.core.quorum.snapshot import SnapshotId

log = logging.getLogger("moldau.metadata")

A = TypeVar("A")

# Called with the new and the old committed image.
ImageListener = Callable[[ClusterImage, ClusterImage], None]

# What has no timeout of its own waits this long for its commit.
WAIT_MS = 30_000

RETRY_MS = 1000  # until the first records of a cluster are written again that could not be written

NOT_ACTIVE = Refusal(ErrorCode.NOT_CONTROLLER, "No controller appears to be active.")


class _Waiting(NamedTuple):
    """An answer that waits for `end` to be committed; `deadline_ms` is monotonic."""

    end: int
    deadline_ms: int
    answer: Callable[[], None]
    refuse: Callable[[Refusal], None]


class _Appended(NamedTuple):
    """The image as it will be when `end` is committed."""

    end: int
    image: ClusterImage


class MetadataWriter:
    """Metadata's only writer on this node. Not for several threads.

    `bootstrap`: what a cluster without any metadata begins with.
    """

    def __init__(self, quorum: QuorumDriver, cluster_id: str, bootstrap: Sequence[Record], clock: Clock) -> None:
        self.quorum = quorum
        self._bootstrap = bootstrap
        self._clock = clock
        self.image = ClusterImage(cluster_id=cluster_id)
        self.latest = self.image
        self.on_image: list[ImageListener] = []
        self.on_lead: Callable[[], None] = _nobody
        self.on_follow: Callable[[], None] = _nobody
        self.on_taken_back: Callable[[], None] = _nobody
        self.active = False
        self.unclean_elections = 0  # that this node decided
        self._appended: deque[_Appended] = deque()
        self._waiting: deque[_Waiting] = deque()
        self._loader = Loader(self.image)
        self._loaded = False
        self._begin_at_ms = 0  # when to see whether the cluster has its first records
        self._aborted = -1  # behind the record that ends what the last leader left half done, until it is committed

    def load(self) -> None:
        """Take in what is stored, once. Raises StorageError for metadata that cannot be carried on."""
        if self._loaded:
            return
        try:
            self.quorum.load(self)
        except CorruptData as error:
            raise StorageError(f"the metadata log cannot be replayed: {error}") from error
        self.latest = self._image_so_far()
        problem = features.format_problem(self.latest)
        if problem is not None:
            raise StorageError(problem)
        self._loaded = True

    def stored(self) -> ClusterImage:
        """The image by everything that is stored, also by what nobody has called committed yet. Raises StorageError."""
        loader = Loader(ClusterImage(cluster_id=self.image.cluster_id))
        try:
            for entry in self.quorum.recover():
                values = [records.decode(value) for value in entry.values]
                loader.replay(values, entry.last_offset, entry.epoch, entry.timestamp_ms)
        except CorruptData as error:
            raise StorageError(f"the metadata log cannot be replayed: {error}") from error
        return loader.image()

    def take_part(self) -> None:
        """Take part in the quorum. A lone voter leads when this returns. Raises StorageError."""
        self.load()
        self.quorum.start()

    # --- decide, append, replay ------------------------------------------------------------------------------------

    def submit(
        self, decision: Decision[A], timeout_ms: int = WAIT_MS, then: Callable[[A], None] | None = None
    ) -> Pending[A | Refusal]:
        """Carry out a decision over `latest`; its answer comes when that is committed, after `then` heard it."""
        pending: Pending[A | Refusal] = Pending()
        outcome = self.append(decision.records) if decision.records or not self.active else None
        if outcome is not None:
            pending.complete(outcome)
            return pending

        def answer() -> None:
            if then is not None and decision.records:
                then(decision.answer)
            pending.complete(decision.answer)

        self.wait(answer, pending.complete, timeout_ms)
        return pending

    def accept(self, decision: Decision[Refusal | None]) -> Pending[Refusal | bool]:
        """A decision about a whole that is refused, or true once it is committed."""
        answer: Pending[Refusal | bool] = Pending()
        self.submit(Decision(decision.records, decision.answer or True)).then(answer.complete)
        return answer

    def append_all(self, decisions: Iterable[Decision[None]]) -> Refusal | None:
        """Carry out decisions that take effect one after the other; the first refusal ends it."""
        for decision in decisions:
            refused = self.append(decision.records)
            if refused is not None:
                return refused
        return None

    def accept_all(self, decisions: Iterable[Decision[None]]) -> Pending[Refusal | bool]:
        """`append_all`, and true once all of it is committed."""
        pending: Pending[Refusal | bool] = Pending()
        refused = self.append_all(decisions)
        if refused is not None:
            pending.complete(refused)
        else:
            self.wait(lambda: pending.complete(True), pending.complete)
        return pending

    def append(self, new: Sequence[Record]) -> Refusal | None:
        """Append records that take effect together, and replay them."""
        if not self.active:
            return self._not_active()
        new = [*new, *spares.of(self.latest, new)]
        aborts = self._loader.in_transaction and self._aborted < 0
        if aborts:
            new = [AbortTransactionRecord(reason="the controller changed"), *new]
        end = self.quorum.append([records.encode(record) for record in new])
        if isinstance(end, Refusal):
            return end
        self.unclean_elections += elections.count_unclean(self.latest, new)
        loader = Loader(self.latest)
        loader.replay(new, end - 1, self.quorum.epoch, self._clock.wall_ms())
        self.latest = loader.image()
        self._appended.append(_Appended(end, self.latest))
        if aborts:
            self._aborted = end
        return None

    def _not_active(self) -> Refusal:
        """Why nothing is decided here, in Kafka's words."""
        leader = self.quorum.leader_id
        text = f"The active controller appears to be node {leader}." if leader >= 0 else NOT_ACTIVE.message
        return NOT_ACTIVE._replace(message=text)

    def wait(self, answer: Callable[[], None], refuse: Callable[[Refusal], None], timeout_ms: int = WAIT_MS) -> None:
        """Answer when all that was appended by now is committed: at once if it is."""
        if self._appended:
            self._wait_for(self._appended[-1].end, answer, refuse, timeout_ms)
        else:
            answer()

    def agreed(self) -> Pending[Refusal | bool]:
        """True when all of the log is committed, also what the quorum wrote for itself."""
        pending: Pending[Refusal | bool] = Pending()
        end = self.quorum.end_offset
        if end > self.quorum.high_watermark:
            self._wait_for(end, lambda: pending.complete(True), pending.complete, WAIT_MS)
        else:
            pending.complete(True)
        return pending

    def _wait_for(
        self, end: int, answer: Callable[[], None], refuse: Callable[[Refusal], None], timeout_ms: int
    ) -> None:
        self._waiting.append(_Waiting(end, self._clock.monotonic_ms() + timeout_ms, answer, refuse))

    def tick(self) -> None:
        """Answer REQUEST_TIMED_OUT where a commit took too long; it may still come. To be called now and then.

        What a new cluster begins with is written again if the disk did not take it.
        """
        now = self._clock.monotonic_ms()
        if self.active and now >= self._begin_at_ms:
            self._begin_cluster()
        late = [waiting for waiting in self._waiting if waiting.deadline_ms <= now]
        if late:
            self._waiting = deque(waiting for waiting in self._waiting if waiting.deadline_ms > now)
            for waiting in late:
                waiting.refuse(Refusal(ErrorCode.REQUEST_TIMED_OUT))

    # --- what the quorum says --------------------------------------------------------------------------------------

    def restore(self, entries: Iterator[Entry]) -> None:
        """Begin anew with what a snapshot holds."""
        self._loader = Loader(ClusterImage(cluster_id=self.image.cluster_id))
        self.replay(entries)

    def replay(self, entries: Iterable[Entry]) -> None:
        """Take in what is committed, and publish it; before the start is over, with the epoch that begins then."""
        for entry in entries:
            values = [records.decode(value) for value in entry.values]
            self._loader.replay(values, entry.last_offset, entry.epoch, entry.timestamp_ms)
        if self._loaded:
            self.latest = self._image_so_far()
            self._publish(self.latest)
            self._take_snapshot_when_due()

    def _image_so_far(self) -> ClusterImage:
        """The image as of the last entry; the next ones go on from it."""
        image = self._loader.image()
        self._loader = Loader(image, self._loader.transaction)
        return image

    def lead(self, epoch: int) -> None:
        """Decide from now on. What the last leader left half done is ended first."""
        log.debug("the active controller of epoch %d is this node", epoch)
        if self.latest is not self.image:  # what was stored is published with the epoch that begins now
            self._appended.append(_Appended(self.quorum.end_offset, self.latest))
        self.active = True
        refused: Refusal | None = None
        if self._loader.in_transaction:
            refused = self.append([])
        if refused is None:
            refused = self._begin_cluster() or self.append_all(leadership.in_chunks(spares.amends(self.latest)))
        if refused is not None:
            log.error("the metadata log takes nothing: %s", refused.message or refused.code.name)
        self.on_lead()

    def _begin_cluster(self) -> Refusal | None:
        """Append what a cluster without any metadata begins with."""
        self._begin_at_ms = self._clock.monotonic_ms() + RETRY_MS
        if features.METADATA_VERSION in self.latest.features or not self._bootstrap:
            return None
        return self.append(self._bootstrap)

    def follow(self, epoch: int, leader_id: int) -> None:
        """Go back to what is committed, and refuse those who wait for more."""
        log.debug("the active controller of epoch %d is %s", epoch, leader_id if leader_id >= 0 else "not known")
        if not self.active:
            if self.latest is not self.image:  # what the start found
                self._publish(self.latest)
            return
        self.active = False
        self.unclean_elections = 0  # that this node decided
        self._appended.clear()
        self.latest = self.image
        self._loader = Loader(self.image, self._loader.transaction)
        self._aborted = -1
        self.on_follow()
        refused, self._waiting = self._waiting, deque()
        for waiting in refused:
            waiting.refuse(NOT_ACTIVE)

    def _publish(self, image: ClusterImage) -> None:
        old, self.image = self.image, image
        for listener in self.on_image:
            listener(image, old)

    def committed(self, offset: int) -> None:
        """Publish the image as of `offset`, then answer those who waited for it."""
        newest: ClusterImage | None = None
        while self._appended and self._appended[0].end <= offset:
            newest = self._appended.popleft().image
        if 0 <= self._aborted <= offset:
            self._loader, self._aborted = Loader(self.image), -1
        if newest is not None:
            self._publish(newest)
        while self._waiting and self._waiting[0].end <= offset:
            self._waiting.popleft().answer()
        self._take_snapshot_when_due()

    def failed(self, end_offset: int) -> None:
        """Go back to what the log still holds, and refuse those who waited for more."""
        while self._appended and self._appended[-1].end > end_offset:
            self._appended.pop()
        self.latest = self._appended[-1].image if self._appended else self.image
        if self._aborted > end_offset:
            self._aborted = -1
        self.on_taken_back()
        refused = [waiting for waiting in self._waiting if waiting.end > end_offset]
        self._waiting = deque(waiting for waiting in self._waiting if waiting.end <= end_offset)
        for waiting in refused:
            waiting.refuse(Refusal(ErrorCode.KAFKA_STORAGE_ERROR, "the metadata log could not be written"))
        if len(self.quorum.voters.ids) > 2:  # the others are a majority
            # It could not even fence a broker, and no other voter takes its place as long as it answers.
            self.quorum.host.defer(self.quorum.resign)

    def _take_snapshot_when_due(self) -> None:
        if self.quorum.snapshot_due and not self._loader.in_transaction:  # what is held back would be missing
            image = self.image
            values = (records.encode(record) for record in dump(image))
            self.quorum.take_snapshot(SnapshotId(image.offset + 1, image.epoch), values, image.timestamp_ms)


def _nobody() -> None:
    """Nobody wants to know."""
