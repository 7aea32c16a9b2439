"""A store accepts a set of defaults."""

from dataclasses import dataclass

import pytest

from moldau import ConfigError
from moldau.eventstore import MemoryLog, Store, SyncStore


@dataclass
class Opened:
    owner: str


def test_events_stay_readable_when_a_store_adopts_a_set():
    log = MemoryLog()
    with SyncStore("accounts", {"opened": Opened}, log=log, defaults="0.6") as store:
        store.append("account-1", [Opened("ann")], expected=0)
    with SyncStore("accounts", {"opened": Opened}, log=log, defaults="0.7") as store:
        assert [recorded.event for recorded in store.read("account-1")] == [Opened("ann")]


@pytest.mark.parametrize("kind", [Store, SyncStore])
def test_an_unknown_set_is_rejected(kind):
    with pytest.raises(ConfigError, match=r"defaults=0\.9"):
        kind("accounts", {"opened": Opened}, log=MemoryLog(), defaults="0.9")
