"""Commits the files of a topic partition together with its offset, so each record is in exactly one file.

    DIRECTORY/commit                the commit record, in JSON
    DIRECTORY/staged/EPOCH-UNIQUE   a file that readers do not see yet

A commit has three steps, each of which can be repeated:

1. Upload the files under `staged/`.
2. Replace the commit record, unless another task has changed it. The new record has the offset and the files' final
   keys.
3. Copy each file to its final key, and then delete the staged files.

When a task gets the partition, it begins by incrementing the epoch in the commit record. This makes step 2 fail for the
previous task. The new task then repeats step 3 for the files in the commit record, and deletes the other staged files
of earlier epochs. Uncommitted files are never visible, so a Kafka record that is read again does not have to go to the
same file as before.

The store must have read-after-write consistency. If it lacks conditional writes, a task first checks the commit record
and then writes it. A task that freezes between these two requests can still commit after it has lost the partition.
"""

from __future__ import annotations

import itertools
import logging
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

import msgspec
from msgspec.structs import replace

from moldau.client.consumer.position_check import NO_EPOCH
from moldau.connect.fingerprinting import LOST, LastRecord
from moldau.connect.s3.errors import Conflict, StoreRejected, StoreUnavailable
from moldau.connect.s3.workers import Workers
from moldau.core.base.decoding import prepared
from moldau.core.base.errors import MoldauError
from moldau.core.base.log_limiter import LogLimiter

if TYPE_CHECKING:
    from moldau.connect.s3.bucket import Bucket

logger = logging.getLogger("moldau.connect")

RECORD = "commit"
_VERSION = 1


class Fenced(MoldauError):
    """Another task has claimed the partition."""


class File(NamedTuple):
    """The objects that hold the values, keys and headers of a group of records.

    The key of each object is `stem` followed by an extension.
    """

    stem: str
    contents: Mapping[str, bytes]  # by extension
    tags: Mapping[str, str]


class StagedObject(msgspec.Struct, frozen=True):
    name: str  # under staged/
    key: str
    size: int


class CommitRecord(msgspec.Struct, frozen=True):
    version: int
    epoch: int = 0
    token: str = ""  # Unique for each write. It lets a writer recognize its own write, and keeps ETags from repeating.
    topic_id: str | None = None
    generation: int = 0  # how many times the topic was deleted and recreated
    offset: int | None = None  # the next offset to read; if None, the consumer group's offset is used
    altered: bool = False  # Whether a user set the offset. Such an offset is kept even if the topic was recreated.
    objects: tuple[StagedObject, ...] = ()
    # The offset and fingerprint of the last Kafka record that was read. It may come after the last committed record.
    last_record: tuple[int, str] | None = None
    last_epoch: int = NO_EPOCH  # the leader epoch of that record


@dataclass
class Commit:
    """Files, the offset after their records, and the progress of storing them."""

    files: Sequence[File]
    offset: int
    last_record: LastRecord | None = None
    record: CommitRecord | None = None  # set once the files are staged
    is_recorded: bool = False


class PartitionCommits:
    """Commits the files and the offset of one topic partition.

    Methods can raise StoreRejected or StoreUnavailable. After StoreUnavailable, the same call can be repeated.
    """

    def __init__(self, bucket: Bucket, directory: str, workers: Workers, *, conditional: bool) -> None:
        self._bucket = bucket
        self._directory = directory
        self._key = f"{directory}/{RECORD}"
        self._staging = f"{directory}/staged"
        self._workers = workers
        self._conditional = conditional
        self._warnings = LogLimiter(logger)
        self.record = CommitRecord(_VERSION)

    def claim(self, topic_id: str | None, check_restart: Callable[[int], None] = lambda _: None) -> None:
        """Take over the partition: fence other tasks, and complete their last commit.

        If the topic was created again, `check_restart` is called with the old topic's offset, and may raise. The call
        is skipped if a user has set the offset.
        """
        stored = self._bucket.get(self._key)
        self.record = record = CommitRecord(_VERSION) if stored is None else self._decoded(stored.content)
        if topic_id and record.topic_id not in (None, topic_id):
            if record.offset is not None and not record.altered:
                check_restart(record.offset)
            logger.warning("the topic of %s was created again; new files get different names", self._key)
            record = replace(record, generation=record.generation + 1, offset=record.offset if record.altered else 0)
            record = replace(record, last_record=None)
        if topic_id:
            record = replace(record, topic_id=topic_id, altered=False)
        self._write(replace(record, epoch=record.epoch + 1, token=uuid.uuid4().hex))
        keys = self._bucket.keys(self._directory)
        # The listing must include the commit record. A proxy's error page can be parsed as an empty listing, and
        # committed files would then never be published.
        if self._key not in keys:
            raise StoreUnavailable(f"the store does not list {self._key}, which was just written")
        staged = {key.rpartition("/")[2] for key in keys if key.startswith(f"{self._staging}/")}
        # Publish only the files that are still missing. With Object Lock, a staged file cannot be deleted after it is
        # published. Publishing it again would add another version that cannot be deleted.
        leftovers = [entry for entry in record.objects if entry.name in staged]
        self._workers.map(self._publish_if_missing, leftovers)
        # Delete only the files of earlier epochs. If this task has stalled, a newer task may be staging files by now.
        abandoned = [name for name in sorted(staged) if _epoch(name) < self.record.epoch]
        self._delete(abandoned)

    def alter(self, offset: int | None) -> None:
        """Set the offset of a claimed partition."""
        record = replace(self.record, offset=offset, altered=True, objects=(), last_record=None)
        self._write(replace(record, token=uuid.uuid4().hex))

    @property
    def last_record(self) -> LastRecord | None:
        """The last committed record, or None if nothing is known about it.

        The fingerprint and epoch are stored only for the last record of a batch. If the commit ended in the middle of a
        batch, the result has the stored epoch but an empty fingerprint.
        """
        last = self.record.last_record
        offset = (self.record.offset or 0) - 1
        if last is None or last[0] < offset:
            return None
        return LastRecord(offset, last[1] if last[0] == offset else "", self.record.last_epoch)

    def mark_lost(self, offset: int) -> None:
        """Note in the commit record that the Kafka record at `offset - 1` is no longer in the topic."""
        epoch = self.record.last_epoch if self.last_record else NO_EPOCH
        self._write(replace(self.record, token=uuid.uuid4().hex, last_record=(offset - 1, LOST), last_epoch=epoch))

    def store(self, commit: Commit) -> None:
        """Upload, record and publish the commit's files. Raise Fenced if another task owns the partition."""
        if commit.record is None:
            objects = self._stage(commit.files)
            record = replace(self.record, offset=commit.offset, objects=objects, last_record=None)
            if last := commit.last_record:
                record = replace(record, last_record=(last.offset, last.fingerprint), last_epoch=last.epoch)
            commit.record = replace(record, token=uuid.uuid4().hex)
        if not commit.is_recorded:
            try:
                self._write(commit.record)
            except Fenced:
                self._discard(commit.record.objects)
                raise
            commit.is_recorded = True
        self._workers.map(self._publish, commit.record.objects)
        self._delete([staged.name for staged in commit.record.objects])

    def _stage(self, files: Sequence[File]) -> tuple[StagedObject, ...]:
        """Upload the files to the staging directory, and return the staged objects."""
        # Files can have the same name if a transform split one Kafka message into several records.
        by_stem: dict[str, list[File]] = {}
        for file in files:
            by_stem.setdefault(file.stem, []).append(file)
        return tuple(itertools.chain.from_iterable(self._workers.map(self._stage_namesakes, list(by_stem.values()))))

    def _stage_namesakes(self, files: Sequence[File]) -> list[StagedObject]:
        """Stage files that would have the same name, and give each a free final key.

        An existing object is never overwritten. If it has the same content as the file, the file is skipped. Otherwise
        the file's key gets a suffix.
        """
        generation = f"-g{self.record.generation}" if self.record.generation else ""
        suffixes = (f"{generation}-{number}" if number else generation for number in itertools.count())
        staged = []
        for file in files:
            for suffix in suffixes:
                contents = {file.stem + suffix + extension: body for extension, body in file.contents.items()}
                sizes = {key: self._bucket.size(key) for key in contents}
                if all(size is None for size in sizes.values()):
                    staged += [self._upload(key, content, file.tags) for key, content in contents.items()]
                    break
                if all(sizes[key] == len(body) and self._content(key) == body for key, body in contents.items()):
                    break
        return staged

    def _upload(self, key: str, content: bytes, tags: Mapping[str, str]) -> StagedObject:
        """Upload a file to the bucket's staging folder. `key` is the name that it gets when it is committed."""
        # Use the same name in each attempt, so that a retry leaves no orphaned object.
        name = f"{self.record.epoch}-{uuid.uuid5(uuid.UUID(self.record.token), key).hex}"
        self._bucket.put(f"{self._staging}/{name}", content, tags)
        return StagedObject(name, key, len(content))

    def _write(self, record: CommitRecord) -> None:
        """Replace the commit record. Raise Fenced or Conflict if another task has changed it.

        The record is read first. This detects an earlier write whose response was lost. It also detects another task's
        change if the store does not support conditional writes.
        """
        stored = self._bucket.get(self._key)
        token = "" if stored is None else self._decoded(stored.content).token
        if token == self.record.token:
            if self._conditional:
                self._bucket.replace(self._key, msgspec.json.encode(record), stored)
            else:
                self._bucket.put(self._key, msgspec.json.encode(record))
        elif token != record.token:
            if record.epoch > self.record.epoch:
                raise Conflict(f"another task changed {self._key} at the same time")
            raise Fenced(f"another task has claimed {self._key}; this task's uncommitted records are read again")
        self.record = record

    def _publish(self, staged: StagedObject) -> None:
        """Copy a staged object to its final key, and check that the copy is complete."""
        source = f"{self._staging}/{staged.name}"
        was_copied = self._bucket.copy(source, staged.key)
        # S3 may report a failed copy in the body of a response with the status 200.
        size = self._bucket.size(staged.key)
        if was_copied and size != staged.size:
            raise StoreUnavailable(f"the copy to {staged.key} is incomplete")
        if size is None:
            logger.warning("another program has deleted or moved %s or its staged copy %s", staged.key, source)

    def _publish_if_missing(self, staged: StagedObject) -> None:
        if self._bucket.size(staged.key) != staged.size:
            self._publish(staged)

    def _delete(self, names: Sequence[str]) -> None:
        """Delete staged files. If the store refuses, only log a warning, because readers never see these files."""
        try:
            self._workers.map(self._bucket.delete, [f"{self._staging}/{name}" for name in names])
        except (StoreRejected, Conflict) as error:  # some stores respond with 409 for a locked object
            self._warnings.warn("%s. The task tries to delete the staged files again at its next start", error)

    def _discard(self, objects: Sequence[StagedObject]) -> None:
        """Delete the staged files of a task that has lost its partition.

        Files that were already committed are kept, because the next task still has to copy them.
        """
        content = self._content(self._key)
        committed = set(self._decoded(content).objects) if content else set()
        self._delete([staged.name for staged in objects if staged not in committed])

    def _content(self, key: str) -> bytes | None:
        stored = self._bucket.get(key)
        return None if stored is None else stored.content

    def _decoded(self, content: bytes) -> CommitRecord:
        try:
            record = msgspec.json.decode(content, type=prepared(CommitRecord))
        except msgspec.DecodeError as error:
            raise StoreRejected(f"{self._key} is not a commit record ({error}); choose another commits.dir") from None
        if record.version != _VERSION:
            raise StoreRejected(f"{self._key} was written by a newer version of Moldau; upgrade this worker")
        return record


def _epoch(name: str) -> float:
    """Return the epoch in a staged file's name, or infinity if the name has none."""
    epoch = name.partition("-")[0]
    return int(epoch) if epoch.isdecimal() else float("inf")
