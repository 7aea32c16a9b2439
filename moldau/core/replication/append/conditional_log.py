"""Implements conditional append: a record is accepted only if it has the next version of its key.

`ConditionalLog` wraps the log as `Partition.appends` only for topics with this feature, so other topics have no
overhead. Versions are checked against the log end, not the high watermark, so two writers that expect the same version
cannot both succeed. The response still waits for the commit.

A new leader has already built most of the `VersionIndex` as a follower. It loads the rest in slices, and rejects
appends until loading is complete. The index is also reloaded if one of its files is damaged. On a tiered topic, loading
may need downloads.

Lookups run on the loop. A caller first tries without blocking. If a block is not in the page cache, a thread reads what
the request needs, and the lookup is repeated. That second lookup may block, so a request always makes progress.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import accumulate, chain

from moldau.core.base.errors import CorruptData, ErrorCode, Refusal
from moldau.core.base.executors import Executor, do_nothing
from moldau.core.base.files import Buffer
from moldau.core.log.cleaner.transaction_metadata import COMMIT, marker_type
from moldau.core.log.conditional_append.claims import VersionClaim, claims_of
from moldau.core.log.conditional_append.index_memory import IndexMemory
from moldau.core.log.conditional_append.index_store import InBackground, VersionIndexStore, is_transient
from moldau.core.log.conditional_append.run_file import ColdIndex, DamagedIndex
from moldau.core.log.conditional_append.stream_location import StreamLocation, StreamLookup
from moldau.core.log.conditional_append.version_index import NO_PRODUCER
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.producer_state.state_manager import SEQUENCE_MASK, DuplicateBatch
from moldau.core.log.segments.batch_scan import ATTRIBUTES, PRODUCER_ID
from moldau.core.protocol.batch import CODEC_MASK, CONTROL, HEADER, HEADER_SIZE, NO_TIMESTAMP, TRANSACTIONAL
from moldau.core.replication.append.standby_versions import StandbyVersions

log = logging.getLogger("moldau.replication")

# Clients refresh their metadata and retry.
_LOADING = Refusal(ErrorCode.NOT_LEADER_OR_FOLLOWER, "The partition's key versions are being loaded")
COLD = Refusal(ErrorCode.REQUEST_TIMED_OUT, "The stream index must be read from the disk")  # never reaches a client
_MEMORY_FULL = Refusal(
    ErrorCode.KAFKA_STORAGE_ERROR, "The stream index is full until it is flushed (moldau.append.index.memory.bytes)"
)
_TRANSACTION_TOO_LARGE = Refusal(
    ErrorCode.POLICY_VIOLATION,
    "The transaction is too large for the stream index: split it, or raise moldau.append.index.memory.bytes",
)
_BATCH_TOO_LARGE = Refusal(
    ErrorCode.MESSAGE_TOO_LARGE,
    "The compressed batch has too many or too long keys for the stream index: split it, or raise max.message.bytes",
)
# Limits the total size of a batch's keys, as a multiple of max.message.bytes. A compressed batch can hold very many
# keys, and looking them up blocks the event loop.
EXPANSION_MAX = 4
# Each key counts this many extra bytes towards that limit, so that the number of short keys is limited too.
# The value is about the size of the header name that accompanies each key in an uncompressed batch.
KEY_OVERHEAD = 16
SETTLE_RECORDS = 64  # the index's memory use is updated at least once per this many records
# One transaction may use only a quarter of the memory for new index entries, so that it cannot block all writers.
TRANSACTION_SHARE = 4


class ConditionalLog:
    """Wraps a partition's log, and appends a validated batch only if each record has its key's next version."""

    __slots__ = (
        "_end_offset",
        "_in_background",
        "_keeper",
        "_log",
        "_paused",
        "_refusal",
        "_settle_at",
        "_standby",
        "_written_offset",
        "index",
    )

    def __init__(
        self,
        partition_log: PartitionLog,
        partitions: int,
        in_background: InBackground,
        *,
        at_once: bool = True,
        has_time: bool = True,
        standby: StandbyVersions | None = None,
        memory: IndexMemory | None = None,
    ) -> None:
        """Wrap the log and start loading its stream index.

        With `at_once`, as much as possible is loaded before this call returns, which suits startup. `has_time` says
        whether this iteration of the event loop has time left for loading. `standby` is the index that this broker
        built as a follower.
        """
        self._log = partition_log
        self._in_background = in_background
        if standby is None or standby.log is not partition_log:
            standby = StandbyVersions(partition_log, partitions, in_background, memory)
        self._standby = standby
        self._written_offset = self._settle_at = 0
        # Always load the index of an empty log now, so that a new topic accepts records at once.
        self._begin_loading(at_once=at_once, has_time=has_time or not partition_log.end_offset)

    def _begin_loading(self, *, at_once: bool = False, has_time: bool = False) -> None:
        """Take over the index that was built as a follower, and start replaying the rest of the log.

        Appends are rejected meanwhile.
        """
        partition_log = self._log
        self.index, self._keeper = self._standby.take_over()
        self._keeper.on_tick = self._on_tick
        self._refusal: Refusal | None = _LOADING
        self._paused: Iterator[None] | None = None  # the replay, while it waits for the disk or a download
        self._end_offset = partition_log.end_offset
        keeper = self._keeper
        slices = self._keeper.replay_slices()
        while has_time and self._load(slices) and at_once:
            if partition_log.written_offset < partition_log.end_offset or keeper.congested or keeper.awaits_remote:
                break
        if self._refusal is _LOADING and keeper is self._keeper:
            self._in_background(do_nothing, partial(self._load_next_slice, keeper, slices))

    def _load(self, slices: Iterator[None]) -> bool:
        """Replay the next slice of the log into the stream index, and return whether more remains."""
        partition_log = self._log
        try:
            next(slices)
        except StopIteration:
            if self._keeper.replayed:
                replayed = self._keeper.replayed
                log.info("%s: %d records replayed into the stream index", partition_log.directory, replayed)
            self._end_offset = partition_log.end_offset
            self._refusal = None
        except DamagedIndex as error:
            self._rebuild(error)
            return False
        except (CorruptData, OSError) as error:
            self._keeper.close()
            self._keeper.reloadable = is_transient(error)
            # Reject all records, because an incomplete index could accept the same version twice.
            text = f"The partition's key versions are not known, because the log cannot be read: {error}"
            log.error("%s rejects all records: %s", partition_log.directory, text)
            self._refusal = Refusal(ErrorCode.KAFKA_STORAGE_ERROR, text)
        return self._refusal is _LOADING

    def _load_next_slice(self, keeper: VersionIndexStore, slices: Iterator[None], *_: object) -> None:
        """Replay one slice of the log into the index and schedule the next, pausing for the disk or a download."""
        if keeper.closed or self._log.offline:
            return
        if keeper.congested and keeper.postponed:
            self._paused = slices
        elif keeper.congested or self._load(slices):
            if keeper.awaits_remote:
                self._paused = slices
            else:
                self._in_background(do_nothing, partial(self._load_next_slice, keeper, slices))

    def _on_tick(self) -> None:
        """Bring a loaded index up to date, or resume loading if it was paused."""
        if self._unavailable() is None:
            self.catch_up()
            self._settle()
        elif (slices := self._paused) is not None:
            self._paused = None
            self._in_background(do_nothing, partial(self._load_next_slice, self._keeper, slices))

    def _rebuild(self, error: DamagedIndex) -> Refusal:
        """Discard a damaged index file, start loading again, and return the rejection for the current request."""
        self._keeper.discard_damaged(error)
        self._begin_loading()
        return _LOADING

    def _unavailable(self) -> Refusal | None:
        """Return a rejection if the stream index cannot be used now, and start reloading it where possible."""
        keeper = self._keeper
        if not keeper.closed:
            return self._refusal
        # If the log has another index by now, this broker is no longer the partition's leader. Do not reload in that
        # case.
        if keeper.reloadable and not self._log.offline and self._log not in keeper.memory.owners:
            self._begin_loading()
        return self._refusal or _LOADING

    def append(
        self,
        batch: Buffer,
        leader_epoch: int,
        *,
        internal: bool = False,
        transactional: bool = False,
        may_block: bool = True,
    ) -> int | DuplicateBatch | Refusal:
        """Append a batch if each record has the next version of its key. Return the batch's base offset.

        Otherwise return a Refusal, or a DuplicateBatch for a retry. If `may_block` is false and the check would have to
        read the disk, return COLD.
        """
        if (self._refusal is not None or self._keeper.closed) and (refusal := self._unavailable()) is not None:
            return refusal
        whole = batch if isinstance(batch, bytes) else bytes(batch)
        self.catch_up()
        header = HEADER.unpack_from(whole)
        if internal and header[ATTRIBUTES] & CONTROL:
            return self._end_transaction(whole, leader_epoch, header[PRODUCER_ID])
        claims = claims_of(whole)
        if isinstance(claims, Refusal):
            return claims
        if header[ATTRIBUTES] & CODEC_MASK and self._is_too_large(claims):
            return _BATCH_TOO_LARGE
        producer_id = header[PRODUCER_ID] if header[ATTRIBUTES] & TRANSACTIONAL else NO_PRODUCER
        if not self._is_known(header):  # a producer's retry is left to the log's duplicate check
            verdict = self._check(claims, producer_id, may_block)
            if isinstance(verdict, Refusal):
                return _LOADING if self._log.is_searching else verdict
            if verdict is not None:
                return DuplicateBatch(verdict, NO_TIMESTAMP, verdict + len(claims))
        outcome = self._log.append(whole, leader_epoch, internal=internal, transactional=transactional)
        if type(outcome) is int:
            self.index.take(claims, outcome, producer_id)  # needs no I/O, because `_check` has cached the lookups
            self._end_offset = self._log.end_offset
        return outcome

    def _is_too_large(self, claims: list[VersionClaim]) -> bool:
        """Return whether the total size of the keys that a batch writes or checks exceeds the limit."""
        limit_bytes = EXPANSION_MAX * self._log.config.max_message_bytes
        keys = chain((claim.key for claim in claims), (key for claim in claims for key, _ in claim.checks))
        return any(total > limit_bytes for total in accumulate(len(key) + KEY_OVERHEAD for key in keys))

    def prefetch_batch(self, pool: Executor, batch: bytes, then: Callable[[], None]) -> bool:
        """Start reading the index entries for a validated batch on `pool`, if they are not cached.

        Return whether a read was started. In that case `then` is called when it is done.
        """
        keeper = self._keeper
        if self._refusal is not None or not keeper.runs or isinstance(claims := claims_of(batch), Refusal):
            return False
        if HEADER.unpack_from(batch)[ATTRIBUTES] & CODEC_MASK and self._is_too_large(claims):
            return False
        keeper.memory.may_block = False
        try:
            self.index.read_for_claims(claims)
        except ColdIndex:
            pass
        except DamagedIndex:
            return False  # `append` runs into the same damage and handles it
        else:
            return False
        finally:
            keeper.memory.may_block = True
        keeper.read_on_thread(lambda stored: stored.read_for_claims(claims), pool, then)
        return True

    def prefetch_streams(
        self, pool: Executor, lookups: Iterable[StreamLookup], records_max: int, then: Callable[[], object]
    ) -> None:
        """Warm the page cache for the first `records_max` records of `lookups`, on `pool`. Call `then` afterwards."""
        self._keeper.read_on_thread(lambda stored: stored.read_for_lookups(lookups, records_max), pool, then)

    def _check(self, claims: list[VersionClaim], producer_id: int, may_block: bool) -> Refusal | int | None:
        """Check a batch against the index's memory limits and versions.

        Return None if the batch may be appended. For a duplicate, return the original base offset. Otherwise return a
        Refusal.
        """
        memory = self._keeper.memory
        if memory.entries >= memory.entries_max:
            return _MEMORY_FULL
        if (
            producer_id != NO_PRODUCER
            and TRANSACTION_SHARE * self.index.transaction_entries(producer_id) > memory.entries_max
        ):
            return _TRANSACTION_TOO_LARGE
        memory.may_block = may_block
        try:
            return self.index.check_claims(claims, producer_id)
        except ColdIndex:
            return COLD
        except DamagedIndex as error:
            damage = error
        finally:
            memory.may_block = True
        return self._rebuild(damage)

    def locate(
        self,
        key: bytes,
        *,
        after: int = 0,
        upto: int | None = None,
        limit: int,
        backwards: bool = False,
        id: bytes = b"",
        may_block: bool = True,
    ) -> StreamLocation | Refusal:
        """Locate up to `limit` records of the stream `key` with `after < version <= upto`.

        The oldest matching records are taken, or the newest if `backwards` is set. If `id` is given, the last record
        with that id is located too. The caller must bound `limit`, because the lookup runs on the loop.

        Return a Refusal while the index is loading. Return COLD if `may_block` is false and the disk must be read.
        """
        if (refusal := self._unavailable()) is not None:
            return refusal
        if self._log.is_searching:
            return _LOADING
        self.catch_up()
        memory = self._keeper.memory
        memory.may_block = may_block
        try:
            return self.index.locate(key, after, upto, limit, backwards, id)
        except ColdIndex:
            return COLD
        except DamagedIndex as error:
            damage = error
        finally:
            memory.may_block = True
        return self._rebuild(damage)

    def catch_up(self) -> None:
        """Update the index after failed writes and deleted records."""
        partition_log = self._log
        index = self.index
        if partition_log.end_offset < self._end_offset:
            index.roll_back(partition_log.end_offset)
            self._end_offset = partition_log.end_offset
        index.start_offset = partition_log.earliest_offset
        index.keys_max = partition_log.config.append_keys_max
        if partition_log.written_offset != self._written_offset or self._end_offset >= self._settle_at:
            self._settle()

    def _settle(self) -> None:
        """Mark the committed index entries as final, and start flushing them if that is due."""
        self._written_offset, self._settle_at = self._log.written_offset, self._end_offset + SETTLE_RECORDS
        self.index.settle(self._log.committed_offset)
        self._keeper.maintain()

    def _is_known(self, header: tuple[int, ...]) -> bool:
        """Return whether the sequence numbers show that this batch is a retry."""
        _, _, _, _, _, _, delta, _, _, producer_id, epoch, sequence, _ = header
        state = self._log.producers.state(producer_id) if producer_id >= 0 else None
        if state is None or state[0] != epoch or sequence < 0:
            return False
        last = (sequence + delta) & SEQUENCE_MASK
        return any(known[0] == sequence and known[1] == last for known in state[1])

    def _end_transaction(self, marker: bytes, leader_epoch: int, producer_id: int) -> int | DuplicateBatch | Refusal:
        """Append a commit or abort marker, and apply it to the stream index."""
        outcome = self._log.append(marker, leader_epoch, internal=True)
        if type(outcome) is int:
            self.index.end(producer_id, outcome, commit=marker_type(marker[HEADER_SIZE:]) == COMMIT)
            self._end_offset = self._log.end_offset
        return outcome
