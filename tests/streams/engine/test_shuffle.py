"""The size of what is sent to an operator."""

from typing import Any

import msgspec
import polars as pl
import pytest

from moldau.streams import App, Context, TestDriver
from moldau.streams.engine.shuffle import CHUNK_BYTES
from moldau.streams.errors import Unwritable
from moldau.streams.state.formats.shuffle_format import frame_from_bytes, frame_to_bytes


class Page(msgspec.Struct):
    site: int
    title: str


@pytest.mark.parametrize("column", [pl.col("text"), pl.concat_list("text"), pl.struct("text")])
def test_a_chunk_has_only_the_strings_of_its_own_rows(column: pl.Expr) -> None:
    frame = pl.DataFrame({"text": [f"{number:0100}" for number in range(1000)]}).select(column)
    for rows in (frame[5:7], frame[[7, 5]]):
        data = frame_to_bytes(rows)
        assert len(data) < 2000
        assert frame_from_bytes(data).equals(rows)


def test_a_large_field_that_is_not_declared_does_not_keep_a_record_from_its_processor(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    write = TestDriver._write

    def limited(driver: TestDriver, topic: str, key: bytes | None, value: bytes | None, *rest: Any) -> None:
        if topic.endswith("-repartition") and len(value or b"") > 2 * CHUNK_BYTES:
            raise Unwritable("too large")
        write(driver, topic, key, value, *rest)

    def on_page(page: Page, ctx: Context[int]) -> None:
        ctx.emit(page)

    monkeypatch.setattr(TestDriver, "_write", limited)
    app = App("app")
    app.stream("pages", value=Page).group_by("site").process("p", on_page, state=int, value=Page).to("out")
    driver = TestDriver(app)
    pages = [{"site": 1, "title": str(number)} for number in range(300)]
    for page in pages:
        driver.put("pages", msgspec.json.encode(page | {"body": "x" * 3 * CHUNK_BYTES * (page["title"] == "7")}))
    driver.run()
    assert [each.json() for each in driver.read("out")] == pages
