"""A value may be a list, such as a vector. Like a number, it has the single field "value"."""

from datetime import timedelta

import msgspec
import numpy as np
import numpy.typing as npt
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


class Embedded(msgspec.Struct):
    id: str
    vector: npt.NDArray[np.float32]


def test_a_declared_array_is_read_back_from_state():
    def embed(text: str) -> Embedded:
        return Embedded(text, np.array([0.5, np.nan], np.float32))

    def vector(row: Embedded) -> np.ndarray:
        return row.vector * 2

    app = App("app")
    vectors = app.stream("texts", value=str).map(embed).deduplicate("id", within=timedelta(hours=1)).map(vector)
    vectors.merge(app.stream("more", value=np.ndarray)).map(lambda array: array[:1] + 1, value=np.ndarray).to("out")
    driver = TestDriver(app)
    driver.send("texts", "a")
    driver.restart()
    driver.advance(timedelta(minutes=1))
    assert [record.json() for record in driver.read("out")] == [[2.0]]
    with pytest.raises(TaskFailed, match="expected an array of numbers"):
        driver.send("more", b'{"a": 1}')


def test_a_function_that_returns_one_array_for_many_records_needs_the_type_of_a_result():
    async def embed(texts: list[str]) -> np.ndarray:
        return np.ones((len(texts), 2))

    with pytest.raises(TypeError, match=r"value=list\[float\] for a matrix"):
        App("app").stream("texts", value=str).map_batches(embed)
