"""The snapshots of spilled state that release 0.3 (bfc23334) wrote: `MOLDSNP2` files with their RocksDB folders.

The sample has the table and the processor of `program` after six sales: 1 and 2 in shop a, 10 and 20 in b, 100 in c
and 1000 in d.
"""

from pathlib import Path

import msgspec
import pytest

from moldau.streams import App, Context, TestDriver, count, sum
from moldau.streams.state.snapshot_manager import ChangelogExtent, StateSnapshotManager
from tests.streams.state.test_snapshot_manager import unchanged
from tests.support.samples import unpack_sample

pytestmark = pytest.mark.old_defaults

TAKEN_MS = 1_700_000_000_000
TOPIC_ID = b"i" * 16


class Sale(msgspec.Struct):
    shop: str
    price: int


def running_count(sale: Sale, ctx: Context[int]) -> None:
    ctx.state = (ctx.state or 0) + 1
    ctx.emit(ctx.state)


def program():
    app = App("app")
    sales = app.stream("sales", value=Sale)
    sales.group_by("shop").aggregate("totals", n=count(), total=sum("price"))
    sales.group_by("shop").process("counted", running_count, state=int, value=int).to("counts")
    return app


@pytest.fixture
def snapshots(tmp_path):
    unpack_sample(Path(__file__).with_name("spilled_bfc23334.tar.xz"), tmp_path)
    return StateSnapshotManager(str(tmp_path / "state"), 1000, now_ms=lambda: TAKEN_MS, fingerprints=unchanged)


def find_all(snapshots, driver, log_start):
    """Return what the manager finds for each of the program's stores."""
    extent = ChangelogExtent(TOPIC_ID, log_start, 100)
    return {
        place: snapshots.find(place, extent, state.snapshot().shape, unchanged)
        for place, state in driver._engine.states().items()
    }


def test_spilled_state_of_0_3_is_restored_if_the_changelog_lacks_its_start(snapshots):
    app = program()
    driver = TestDriver(app)
    saved = find_all(snapshots, driver, log_start=1)
    offsets = {topic: snapshot.offset for (topic, _), snapshot in saved.items()}
    assert offsets == {"app-totals-changelog": 8, "app-counted-changelog": 7}
    driver._saved.update(saved)
    driver.restart()
    for shop in "abcde":
        driver.send("sales", Sale(shop, 5))
    totals = [tuple(app.view("totals").get(shop).values()) for shop in "abcde"]
    assert totals == [("a", 3, 8), ("b", 3, 35), ("c", 2, 105), ("d", 2, 1005), ("e", 1, 5)]
    assert [record.json() for record in driver.read("counts")] == [3, 3, 2, 2, 1]


def test_a_complete_changelog_is_read_instead_of_a_snapshot_of_0_3(snapshots, caplog):
    """That release stored no fingerprint, so its snapshot may predate a restore from a backup."""
    assert list(find_all(snapshots, TestDriver(program()), log_start=0).values()) == [None, None]
    assert caplog.text.count("lacks the fingerprint") == 2
