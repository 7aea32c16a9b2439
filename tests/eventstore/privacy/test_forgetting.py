"""Keys and `forget`: several processes, interruptions, wrong and restored databases, and what stays in files."""

import asyncio
import contextlib
import os
import shutil
import sqlite3
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Annotated, Any

import msgspec
import psycopg
import pytest

from moldau.eventstore import (
    Decider,
    Forgotten,
    KeyMissing,
    KeysUnavailable,
    MemoryLog,
    Personal,
    Store,
    StoreError,
    SubjectForgotten,
)
from moldau.eventstore.logs.log import EventLog
from moldau.eventstore.privacy import keyring
from moldau.eventstore.privacy.field_encryption import FieldEncryption
from moldau.eventstore.privacy.key_database import KeyDatabase
from moldau.eventstore.privacy.ledger import Ledger
from tests.support.apps.event_store_connections import Run
from tests.support.apps.postgresql import PostgreSQL

MASK = "(forgotten)"


class Opened(msgspec.Struct, frozen=True, tag="account-opened"):
    owner: Annotated[str, Personal(mask=MASK)]


owners: Decider[str, str] = Decider(str, lambda name, _: [Opened(name)], lambda _, event: event.owner)


class Clock:
    now = 0.0


@contextlib.asynccontextmanager
async def opened(log: EventLog, keys: Path | str, clock: Clock | None = None, **limits: Any) -> AsyncIterator[Store]:
    """A store whose cache of keys ages only with `clock`."""
    url = keys if isinstance(keys, str) else f"sqlite:///{keys}"
    own = clock or Clock()
    store = Store("accounts", [Opened], keys=url, log=log)
    store.parts.privacy = FieldEncryption(
        store.parts.codec, keyring.Keyring(url, "accounts", now=lambda: own.now, **limits)
    )
    async with store:
        yield store


async def owner(store: Store, stream: str) -> str:
    return (await store.load(owners, stream))[0]


async def forgotten(store: Store) -> list[str]:
    return [each.event.subject async for each in store.read_all() if isinstance(each.event, Forgotten)]


def secrets_in(path: Path) -> dict[str, bytes]:
    with contextlib.closing(sqlite3.connect(path)) as database:
        return dict(database.execute("SELECT subject, secret FROM moldau_keys WHERE secret IS NOT NULL"))


def files_with(needle: bytes, directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.is_file() and needle in path.read_bytes()]


@pytest.fixture
def keys(tmp_path: Path) -> Path:
    return tmp_path / "keys.db"


@pytest.fixture(scope="module")
def postgresql() -> Iterator[PostgreSQL]:
    server = PostgreSQL()
    yield server
    server.stop()


@pytest.mark.slow
def test_every_store_sees_the_mask_in_time_or_at_the_event(run: Run, keys: Path) -> None:
    async def case(logs: Any) -> None:
        clock = Clock()
        async with opened(logs(), keys) as one, opened(logs(), keys, clock) as timed, opened(logs(), keys) as told:
            await asyncio.gather(one.handle(owners, "a", "Ann"), timed.handle(owners, "a", "Ann"))  # one key for both
            await one.handle(owners, "b", "Bob")
            assert [await owner(each, "a") for each in (one, timed, told)] == ["Ann"] * 3
            await one.forget("a")
            await one.forget("a")
            assert await one.load(owners, "a") == (MASK, 2)
            clock.now += 5
            assert await owner(timed, "a") == MASK
            assert await owner(told, "a") == "Ann"
            assert await forgotten(told) == ["a"]
            assert [await owner(told, "a"), await owner(told, "b")] == [MASK, "Bob"]
            with pytest.raises(SubjectForgotten, match="subject 'a' was forgotten"):
                await timed.handle(owners, "a", "Ann")
            assert (await timed.handle(owners, "a", MASK)).version == 3

    run(case)


def test_cached_keys_are_not_used_while_the_database_fails(keys: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keyring, "_LOCK_SHARE", 0)

    async def main() -> None:
        clock = Clock()
        async with opened(MemoryLog(), keys, clock) as store:
            await store.handle(owners, "a", "Ann")
            assert await owner(store, "a") == "Ann"
            with contextlib.closing(sqlite3.connect(keys)) as other:
                other.execute("BEGIN EXCLUSIVE")
                clock.now += 5
                with pytest.raises(KeysUnavailable, match="locked"):
                    await owner(store, "a")
            assert await owner(store, "a") == "Ann"

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("step", [(KeyDatabase, "destroy"), (Ledger, "announce"), (KeyDatabase, "scrub")])
def test_repeating_completes_an_interrupted_forget(keys: Path, step: tuple[type, str]) -> None:
    def die(*_: Any) -> None:
        raise InterruptedError

    async def main() -> None:
        log = MemoryLog(2)
        async with opened(log, keys) as store:
            await store.handle(owners, "a", "Ann")
            secret = secrets_in(keys)["a"]
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(*step, die)
                with pytest.raises(InterruptedError):
                    await store.forget("a")
        async with opened(log, keys) as store:
            assert await owner(store, "a") == MASK
            await store.forget("a")
            assert await forgotten(store) == ["a"]
        assert files_with(secret, keys.parent) == []

    asyncio.run(main())


def test_a_wrong_database_raises_and_gets_no_key(keys: Path) -> None:
    async def main() -> None:
        log = MemoryLog()
        wrong = keys.with_name("wrong.db")
        async with opened(log, keys) as store:
            await store.handle(owners, "a", "Ann")
            await store.forget("never-written")
        async with opened(log, wrong) as store:
            new = [Opened("New")]
            for call in (owner(store, "a"), store.append("a", new), store.append("b", new), store.forget("a")):
                with pytest.raises(KeyMissing, match=r"wrong\.db"):
                    await call
        assert secrets_in(wrong) == {}
        async with opened(log, keys) as store:
            assert await owner(store, "a") == "Ann"

    asyncio.run(main())


@pytest.mark.slow
def test_a_restored_backup_forgets_again_and_replaces_no_key(keys: Path, tmp_path: Path) -> None:
    async def main() -> None:
        log = MemoryLog()
        backup = tmp_path / "backup"
        clock = Clock()
        async with opened(log, keys, clock) as running:
            await running.handle(owners, "a", "Ann")
            secret = secrets_in(keys)["a"]
            shutil.copy(keys, backup)
            await running.handle(owners, "later", "Bob")
            await running.forget("a")
            shutil.copy(backup, keys)
            clock.now += 5
            assert await owner(running, "a") == MASK
        shutil.move(backup, keys)
        async with opened(log, keys) as store:
            assert files_with(secret, tmp_path) == []
            assert await owner(store, "a") == MASK
            for call in (owner(store, "later"), store.append("later", [Opened("Bob")]), store.forget("later")):
                with pytest.raises(KeyMissing, match="the key of subject 'later' is not in"):
                    await call
            assert secrets_in(keys) == {}
        ring = keyring.Keyring(f"sqlite:///{keys}", "accounts")
        await ring.open(log)
        await ring.forget("later", key_lost=True)
        await ring.close()
        async with opened(log, keys) as store:
            assert await owner(store, "later") == MASK

    asyncio.run(main())


@pytest.mark.parametrize("journal", ["delete", "wal"])
def test_the_key_is_gone_from_the_files(keys: Path, journal: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keyring, "_LOCK_SHARE", 0)

    async def main(other: sqlite3.Connection) -> None:
        async with opened(MemoryLog(), keys) as store:
            await store.handle(owners, "a", "Ann")
            secret = other.execute("SELECT secret FROM moldau_keys").fetchall()[0][0]
            other.execute("PRAGMA secure_delete = OFF")  # as in most builds of SQLite
            other.execute("CREATE TABLE stray AS SELECT * FROM moldau_keys")
            other.execute("DROP TABLE stray")  # leaves a copy in free space, as a page split can
            assert files_with(secret, keys.parent)
            if journal == "wal":
                other.execute("BEGIN")
                other.execute("SELECT count(*) FROM moldau_keys").fetchall()
                with pytest.raises(KeysUnavailable, match="still in the write-ahead log"):
                    await store.forget("a")
                other.execute("COMMIT")
            await store.forget("a")
            assert files_with(secret, keys.parent) == []

    with contextlib.closing(sqlite3.connect(keys, isolation_level=None)) as other:  # keeps the WAL file alive
        other.execute(f"PRAGMA journal_mode = {journal}")
        asyncio.run(main(other))


def test_sealed_data_needs_all_its_subjects(keys: Path) -> None:
    async def main() -> None:
        async with opened(MemoryLog(), keys, cache_size=1) as store:  # fewer than one call needs
            privacy = store.parts.privacy
            assert privacy is not None
            both = await privacy.seal({"a", "b"}, b"PLANTED") or b""
            none = await privacy.seal((), b"open") or b""
            assert b"PLANTED" not in both
            assert await privacy.unseal(both) == (b"PLANTED", frozenset("ab"))
            await store.forget("b")
            assert await privacy.unseal(both) is None
            assert await privacy.seal({"a", "b"}, b"PLANTED") is None
            assert await privacy.unseal(none) == (b"open", frozenset())
        assert keys.stat().st_mode & 0o077 == 0

    asyncio.run(main())


def test_topics_share_a_database_but_no_subjects(keys: Path) -> None:
    async def main() -> None:
        url = f"sqlite:///{keys}"
        async with opened(MemoryLog(), url) as one, Store("other", [Opened], keys=url, log=MemoryLog()) as other:
            await one.handle(owners, "1", "Ann")
            await other.handle(owners, "1", "Bob")
            await one.forget("1")
        async with other:
            assert await owner(other, "1") == "Bob"

    asyncio.run(main())


def test_the_database_of_another_cluster_loses_no_key(keys: Path) -> None:
    async def main() -> None:
        production = MemoryLog()
        staging = MemoryLog()
        async with opened(production, keys) as store:
            await store.handle(owners, "a", "Ann")
        async with opened(staging, keys.with_name("staging.db")) as store:
            await store.forget("a")
            with pytest.raises(ValueError, match="no NUL"):
                await store.forget("a\0")
        async with opened(staging, keys):
            assert list(secrets_in(keys)) == ["a"]

    asyncio.run(main())


@pytest.mark.parametrize("backend", ["native"])
def test_databases_that_cannot_work_are_rejected(run: Run, tmp_path: Path) -> None:
    for url, problem in (("keys.db", "SQLAlchemy URL"), ("mysql:///keys", "mysql is not supported")):
        with pytest.raises(ValueError, match=problem):
            Store("accounts", [Opened], keys=url, log=MemoryLog())

    async def case(logs: Any) -> None:
        for url, problem in (("sqlite://", "would be lost"), (f"sqlite:///{tmp_path}/no/keys.db", "unable to open")):
            with pytest.raises(StoreError, match=problem):
                await Store("accounts", [Opened], keys=url, log=logs()).__aenter__()

    run(case)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_forgetting_works_on_postgresql_also_after_a_fork(postgresql: PostgreSQL) -> None:
    url = postgresql.emptied()
    log = MemoryLog()
    clock = Clock()

    async def main() -> None:
        async with contextlib.AsyncExitStack() as stack:
            one, two = await asyncio.gather(*(stack.enter_async_context(opened(log, url, clock)) for _ in range(2)))
            await asyncio.gather(*(each.handle(owners, name, name) for each in (one, two) for name in "ab"))
            clock.now += 5
            if (child := os.fork()) == 0:
                try:
                    os._exit(int(asyncio.new_event_loop().run_until_complete(owner(two, "a")) != "a"))
                finally:
                    os._exit(2)
            assert os.waitpid(child, 0)[1] == 0
            with psycopg.connect(url, autocommit=True) as database:
                ((secret,),) = database.execute("SELECT secret FROM moldau_keys WHERE subject = 'a'")
                database.execute("CHECKPOINT")
                assert files_with(secret, postgresql.data / "base")
                await one.forget("a")
                database.execute("CHECKPOINT")
            assert files_with(secret, postgresql.data / "base") == []
            clock.now += 5
            assert [await owner(two, "a"), await owner(two, "b")] == [MASK, "b"]
            postgresql.kill()
            clock.now += 5
            with pytest.raises(KeysUnavailable):
                await owner(two, "b")
            postgresql.start()
            assert await owner(two, "b") == "b"

    asyncio.run(main())
