"""A value may be a list, such as a vector. Like a number, it has the single field "value"."""

from datetime import timedelta

import numpy as np
import pytest

from moldau.streams import App, TaskFailed, TestDriver


def test_a_list_is_stored_joined_and_exploded():
    app = App("app")
    vectors = app.stream("vectors", value=list[float])
    vectors.join(app.stream("others", value=list[int]), within=timedelta(seconds=1), prefix="other_").to("pairs")
    vectors.explode("value").to("numbers")
    driver = TestDriver(app)
    driver.send("vectors", [0.5, 2.0], key="a")
    driver.restart()
    driver.send("others", [7], key="a")
    assert [record.json() for record in driver.read("pairs")] == [{"value": [0.5, 2.0], "other_value": [7]}]
    assert [record.json() for record in driver.read("numbers")] == [0.5, 2.0]


def test_a_processor_may_emit_an_array_but_not_store_it():
    def scale(number, ctx):
        ctx.emit(np.array([number, np.inf]))
        ctx.state = np.zeros(2) if number else None

    app = App("app")
    app.stream("in", value=int).group_by_key().process("p", scale, state=list[float], value=list[float]).to("out")
    driver = TestDriver(app)
    driver.send("in", 0, key="a")
    assert driver.read("out")[0].value == b'[0.0,"Infinity"]'
    with pytest.raises(TaskFailed, match=r"convert it with \.tolist"):
        driver.send("in", 1, key="a")
