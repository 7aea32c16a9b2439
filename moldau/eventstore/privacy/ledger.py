"""The topic `TOPIC-keys` holds subjects and key ids, but no keys. Every store with `keys` needs access to it.

After a restore of the key database, the first store that opens destroys the keys of forgotten subjects again. Subjects
whose keys are newer than the backup raise `KeyMissing`. If such a key is lost for good,
`moldau eventstore forget --key-lost` makes the stream readable with masks. That option also makes the given database
the topic's key database, so check the URL.

Restore or mirror `TOPIC-keys` together with `TOPIC`. If the topic gets a new name, update the column `topic` in both
tables of the key database.

Implementation:
What the broker records about keys, in the log `TOPIC-keys`: ids and subjects, never a key.

The key database may be the wrong one, or an old backup. The ledger is what reveals that.

    database       the id of the key database; the last one counts
    key:SUBJECT    the id of the subject's only key
    forgotten      the forgotten subjects, in order
"""

from __future__ import annotations

import hashlib
import itertools
import secrets

import msgspec

from moldau.core.base.decoding import prepared
from moldau.eventstore.errors import Conflict
from moldau.eventstore.events.personal import FORGOTTEN_TYPE, Forgotten
from moldau.eventstore.logs.log import EncodedEvent, EventLog, StreamPage, StreamQuery
from moldau.eventstore.writing.retries import ConflictRetries

SUFFIX = "keys"

_DATABASE = "database"
_FORGOTTEN = "forgotten"
_ID_TYPE = "moldau.key-id"
_CONFLICT_TIMEOUT_S = 30


class _Id(msgspec.Struct, tag=_ID_TYPE):
    id: str


class Ledger:
    """`events` is the store's open log."""

    def __init__(self, events: EventLog) -> None:
        self._events = events
        self.log = events.sibling(SUFFIX)

    async def database_id(self) -> str | None:
        return (await self._last_id(_DATABASE))[0]

    async def claim_database(self, id: str, *, replace: bool = False) -> str:
        """Record `id` if there is none yet. Returns the recorded one."""
        return await self._claim(_DATABASE, id, replace=replace)

    async def key_id(self, subject: str) -> str | None:
        return (await self._last_id(f"key:{subject}"))[0]

    async def claim_key(self, subject: str, id: str) -> str:
        """Record `id` if the subject has no key yet. Returns the recorded one."""
        return await self._claim(f"key:{subject}", id, replace=False)

    async def forgotten(self, after: int) -> tuple[list[str], int, int]:
        """Some of the subjects after the first `after`, the number of the last one returned, and the total."""
        page = await _read(self.log, StreamQuery(_FORGOTTEN, after))
        subjects = [msgspec.json.decode(event.data, type=prepared(Forgotten)).subject for event in page.events]
        return subjects, page.events[-1].version if page.events else page.version, page.version

    async def record_forgotten(self, subject: str) -> None:
        id, retries = hashlib.sha256(subject.encode()).hexdigest()[:32], ConflictRetries(_CONFLICT_TIMEOUT_S)
        while (head := await _read(self.log, StreamQuery(_FORGOTTEN, limit=0, id=id))).found is None:
            try:
                await self.log.append(_FORGOTTEN, [_forgotten(subject)], head.version, id)
            except Conflict as conflict:
                await retries.pause(conflict)
            else:
                return

    async def is_announced(self, subject: str) -> bool:
        return (await _read(self._events, StreamQuery(self._announcement(subject), limit=0))).version > 0

    async def announce(self, subject: str) -> None:
        """Append the subject's one `Forgotten` event to the store, unless it is there."""
        retries = ConflictRetries(_CONFLICT_TIMEOUT_S)
        while not await self.is_announced(subject):
            try:
                await self._events.append(self._announcement(subject), [_forgotten(subject)], 0, secrets.token_hex(16))
            except Conflict as conflict:
                await retries.pause(conflict)

    def _announcement(self, subject: str) -> str:
        """A stream of its own, which no decider sees, but ordered with the stream that has the subject's name."""
        partition = self._events.partition_of(subject)
        names = (f"{FORGOTTEN_TYPE}.{number}:{subject}" for number in itertools.count())
        return next(name for name in names if self._events.partition_of(name) == partition)

    async def _last_id(self, stream: str) -> tuple[str | None, int]:
        page = await _read(self.log, StreamQuery(stream, limit=1, backwards=True))
        return (msgspec.json.decode(page.events[0].data, type=prepared(_Id)).id if page.events else None), page.version

    async def _claim(self, stream: str, id: str, *, replace: bool) -> str:
        retries = ConflictRetries(_CONFLICT_TIMEOUT_S)
        while True:
            recorded, version = await self._last_id(stream)
            if recorded is not None and (recorded == id or not replace):
                return recorded
            try:
                await self.log.append(stream, [EncodedEvent(_ID_TYPE, msgspec.json.encode(_Id(id)))], version, id)
            except Conflict as conflict:
                await retries.pause(conflict)
            else:
                return id


def _forgotten(subject: str) -> EncodedEvent:
    return EncodedEvent(FORGOTTEN_TYPE, msgspec.json.encode(Forgotten(subject)))


async def _read(log: EventLog, query: StreamQuery) -> StreamPage:
    return (await log.read_streams([query]))[0]
