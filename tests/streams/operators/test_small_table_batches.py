"""Tables and their joins write the same records and state for a small batch as they do by column."""

from random import Random

import msgspec
import pytest

from moldau.streams import App, TestDriver
from moldau.streams.operators import latest_rows
from moldau.streams.operators.joins import joined_table
from tests.support.scale import seed_range
from tests.support.separate_tasks import SeparateTasksDriver


class Row(msgspec.Struct):
    other: str | None
    size: int


def history(driver_class, on, how, seed):
    """Apply random changes. Return the new output and the join's state after each batch."""
    app = App("app")
    left, right = (app.table(topic, value=Row) for topic in "lr")
    left.to("copy")
    left.join(right, on=on, how=how, prefix="r_", name="both").to("out")
    driver = driver_class(app)
    dice = Random(seed)
    states = []
    for number in range(12):
        for _ in range(dice.randrange(8)):
            row = Row(dice.choice([None, *"abc"]), dice.randrange(2)) if dice.random() < 0.75 else None
            headers = dice.choice([{}, {"by": "web"}])
            driver.put(dice.choice("lr"), row, key=dice.choice("abc"), at=number, headers=headers)
        driver.run()
        joined = [(record.key, record.value) for record in driver.read("out")]
        states.append((joined, driver.read("copy"), list(driver._engine.operators["both", 0].store.range(b""))))
    return states


@pytest.mark.parametrize("seed", seed_range("small_table_batches", test=1, prove=200))
@pytest.mark.parametrize("driver_class", [TestDriver, SeparateTasksDriver])
@pytest.mark.parametrize(("on", "how"), [(None, "right"), (None, "outer"), ("other", "inner"), ("other", "left")])
def test_single_rows_and_columns_give_the_same_results(on, how, driver_class, seed, monkeypatch):
    singly = history(driver_class, on, how, seed)
    monkeypatch.setattr(joined_table, "FEW_ROWS", 0)
    monkeypatch.setattr(latest_rows, "COLUMN_MIN", 0)
    assert singly == history(driver_class, on, how, seed)
    assert any(joined for joined, _, _ in singly)
