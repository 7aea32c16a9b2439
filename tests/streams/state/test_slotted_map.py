"""The changelogs of `min`, `max` and top-N reuse their record keys, so updates leave no growing trail of tombstones.

Each sample has the topics of `program` after `send_first_rows`: one with the entries' own keys, as releases before 0.7
wrote them, and one with slots.
"""

import json
import random
from pathlib import Path

import msgspec
import pytest

from moldau import streams
from moldau.streams import App, TestDriver
from moldau.streams.engine import operator_task
from moldau.streams.errors import StateMismatch
from moldau.streams.state import keyed_store, packed_map, slotted_map
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.snapshot_file import LoadedSnapshot
from tests.support.scale import seed_range

SAMPLES = Path(__file__).with_name("ranked_changelogs.json")
CHANGELOGS = "app-extremes-changelog", "app-cheapest-changelog"


class Item(msgspec.Struct):
    shop: str
    price: int


def program():
    app = App("app")
    items = app.table("items", value=Item)
    items.group_by("shop").aggregate("extremes", low=streams.min("price"), high=streams.max("price"))
    places = {"place": streams.row_number()}
    items.over("cheapest", places, group_by="shop", order_by=["price"], limit=("place", 1)).to("cheapest")
    return app


def send_first_rows(driver):
    for key, price in ("a", 1), ("b", 2), ("c", 3), ("d", 4), ("b", 5):
        driver.send("items", Item("shop", price), key=key)
    driver.send("items", None, key="d")


def from_sample(name, app):
    driver = TestDriver(app)
    for topic, records in json.loads(SAMPLES.read_text())[name].items():
        for key, value in records:
            driver.put(topic, None if value is None else bytes.fromhex(value), key=bytes.fromhex(key))
    return driver


def logged_keys(driver, topic):
    return {record.key for record in driver._log(topic)[0]}


def test_updates_of_ranked_values_add_no_record_keys():
    app = program()
    driver = TestDriver(app)
    counts = []
    for step in range(8):
        for number in range(20):
            driver.put("items", Item("shop", 100 * step + number), key=str(number))
        driver.run()
        if step % 3 == 1:
            driver.restart()
        counts.append([len(logged_keys(driver, topic)) for topic in CHANGELOGS])
    assert counts[-1] == counts[1]
    assert app.view("extremes").rows() == [{"shop": "shop", "low": 700, "high": 719}]


@pytest.mark.parametrize("sample", ["own keys", "slots"])
def test_a_stored_changelog_continues_in_its_format(sample):
    app = program()
    driver = from_sample(sample, app)
    driver.restart()
    driver.send("items", Item("shop", 4), key="e")
    driver.restart()
    driver.send("items", None, key="a")
    driver.send("items", None, key="b")
    assert app.view("extremes").rows() == [{"shop": "shop", "low": 3, "high": 4}]
    assert json.loads(driver.read("cheapest")[-1].value)["price"] == 3
    for topic in CHANGELOGS:
        prefixes = {key[:1] for key in logged_keys(driver, topic)}
        assert prefixes & {b"k", b"s"} == {b"s" if sample == "slots" else b"k"}


def test_a_release_that_knows_no_slots_rejects_them(monkeypatch):
    driver = from_sample("slots", program())
    monkeypatch.setattr(operator_task, "SLOTS_FORMAT", " in another format")
    with pytest.raises(StateMismatch, match="reused record keys"):
        driver.restart()


def test_a_key_survives_a_batch_that_ends_before_its_old_slot_is_freed():
    store = KeyedStore()
    entry = b"\0\0\0\2ka"
    old_slot = b"s\0\0\0\0"
    new_slot = b"s\0\0\0\1"
    store.restore([(new_slot, None), (old_slot, entry + b"old"), (new_slot, entry + b"new")])
    store.restore([(old_slot, None)])
    assert store.get(b"a") == b"new"


def compacted(log, stop, rng):
    """Return a log with its offsets, without most of the records before `stop` that a later record replaces."""
    latest = {key: offset for offset, (key, _) in log[:stop]}
    return [(offset, record) for offset, record in log if latest.get(record[0], -1) <= offset or rng.random() < 0.1]


@pytest.mark.slow
@pytest.mark.parametrize(("packed", "column_min"), [(False, 2), (True, 2), (True, 1000)])
@pytest.mark.parametrize("seed", seed_range("store_seeds", test=3, prove=200))
def test_a_compacted_changelog_restores_the_store_and_has_a_bounded_number_of_keys(
    seed, packed, column_min, monkeypatch
):
    for module in keyed_store, packed_map, slotted_map:
        monkeypatch.setattr(module, "COLUMN_MIN", column_min)
    rng = random.Random(seed)
    store = KeyedStore(packed=packed)
    store.use_slots()
    model = {}
    log = []
    end = 0
    most_entries = 0
    saved = LoadedSnapshot(0, b"", [])
    for step in range(150):
        for _ in range(rng.randrange(1, 4)):
            # The range of keys drifts, and a deleted key may soon return in another slot.
            changes = dict.fromkeys(rng.sample(sorted(model), min(len(model), rng.randrange(8))))
            changes |= {b"%d" % (step + rng.randrange(12)): rng.randbytes(rng.randrange(3)) for _ in range(4)}
            store.put_many(changes, list(changes.values()))
            model = {key: value for key, value in (model | changes).items() if value is not None}
            most_entries = max(most_entries, len(model))
        records = list(zip(*store.take_changes(), strict=True))
        store.committed()
        log += enumerate(records, end)
        end += len(records)
        assert len({key for _, (key, _) in log}) == most_entries
        if rng.random() < 0.1:
            saved = LoadedSnapshot(end, b"", list(store.snapshot(end, "").frames()))
        if rng.random() < 0.3:
            log = compacted(log, rng.randrange(len(log) + 1), rng)
            start = rng.choice([saved, LoadedSnapshot(0, b"", [])])
            store = KeyedStore(packed=packed)
            store.load_snapshot(start)
            tail = [record for offset, record in log if offset >= start.offset]
            size = rng.choice([1, 5, 1000])
            for at in range(0, len(tail), size):
                store.restore(tail[at : at + size])
            store.use_slots()
        assert dict(store.range(b"")) == dict(store.view.range(b"")) == model
