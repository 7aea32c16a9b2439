"""A forgotten value stays in no snapshot, cache or open iterator of the store."""

import zlib
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import msgspec
import pydantic
import pytest

from moldau.eventstore import Decider, MemoryLog, Personal, Snapshots, Store, StoreError, SyncStore
from moldau.eventstore.states.snapshot_log import Snapshot
from moldau.eventstore.states.state_types import personal_markers
from tests.support.apps.event_store_connections import Logs, Run


class Opened(msgspec.Struct, frozen=True, tag="account-opened"):
    owner: Annotated[str, Personal(mask="(forgotten)")]


@pytest.mark.slow
def test_a_snapshot_is_sealed_and_ends_with_its_key(run: Run, tmp_path: Path) -> None:
    folded: list[str] = []

    def evolve(_: str, event: Opened) -> str:
        folded.append(event.owner)
        return event.owner

    owners = Decider[Any, str](str, lambda *_: [], evolve, snapshots=Snapshots("owner", str, every=1, timeout=60))

    async def case(logs: Logs) -> None:
        def new() -> Store:
            return Store("t", [Opened], keys=f"sqlite:///{tmp_path}/keys.db", log=logs())

        async with new() as store:
            await store.append("a", [Opened("Ann")])
            await store.load(owners, "a")
        folded.clear()
        async with new() as store:
            assert (await store.load(owners, "a"), folded) == (("Ann", 1), [])
            await (log := store.parts.log.sibling("snapshots")).open()
            (stored,) = (await log.fetch(0, 0, 30)).events
            await log.close()
            with pytest.raises(zlib.error):
                zlib.decompress(msgspec.json.decode(stored.data, type=Snapshot).state)
            await store.forget("a")
            assert await store.load(owners, "a") == await store.load(owners, "a", as_of=1) == ("(forgotten)", 1)
        folded.clear()
        async with new() as store:
            assert (await store.load(owners, "a"), folded) == (("(forgotten)", 1), [])

    run(case, 1)


def test_markers_are_found_at_any_depth() -> None:
    @dataclass
    class Address:
        street: Annotated[str, Personal(mask="?")] | None

    class Moved(pydantic.BaseModel):
        addresses: list[Address]

    assert personal_markers([Moved, Opened]) == ['Address.street="?",None', 'Opened.owner="(forgotten)",None']


@pytest.mark.slow
@pytest.mark.parametrize("reader", ["read", "read_all", "subscribe"])
def test_an_open_iterator_notices_forgetting(reader: str, tmp_path: Path) -> None:
    with SyncStore("t", [Opened], keys=f"sqlite:///{tmp_path}/keys.db", log=MemoryLog()) as store:
        store.append("a", [Opened("Ann")] * 3)
        events = store.read("a") if reader == "read" else getattr(store, reader)()
        assert next(events).event == Opened("Ann")
        store.forget("a")
        assert [next(events)[:3] for _ in range(2)] == [(Opened("(forgotten)"), "a", version) for version in (2, 3)]


def test_keys_are_asked_for() -> None:
    @dataclass
    class Closed:
        reason: str

    with pytest.raises(ValueError, match="keys="):
        SyncStore("t", [Opened])
    with SyncStore("t", events={"closed": Closed}, log=MemoryLog()) as store:
        store.append("a", [Closed("moved")])
        assert [each.event for each in store.read("a")] == [Closed("moved")]
        with pytest.raises(StoreError, match="keys="):
            store.forget("a")
