"""A Faust table's changelog as one of our tables. tests/interop/layers/test_faust.py has Faust write one."""

import pytest

from moldau.streams import App, TestDriver
from moldau.streams.dsl.faust_changelog import FaustChangelog


@pytest.mark.parametrize(
    ("windowed", "written", "read"),
    [
        (False, b'"Z\\u00fcrich"', "Zürich".encode()),
        (False, b"7", b"7"),
        (False, b'["a", 1]', b'["a",1]'),
        (False, b'{"id": 1, "__faust": {"ns": "a.Key"}}', b'{"id":1}'),
        (False, b"\xff raw", b"\xff raw"),
        (True, b'["ann", [1700000000.1, 1700000060.0]]', b'["ann",1700000000100]'),
        (True, b'[["a", 1], [1700000000, 1700000059.9]]', b'["a",1,1700000000000]'),
    ],
)
def test_keys_are_written_as_ours(windowed, written, read):
    assert FaustChangelog(windowed, False).key(written) == read


def test_values_lose_their_class_names_and_keep_their_digits():
    written = b'{"a": [{"b": 0.12345678901234567890123, "__faust": {"ns": "x.B"}}], "__faust": {"ns": "x.A"}}'
    assert FaustChangelog(False, False).value(written) == b'{"a":[{"b":0.12345678901234567890123}]}'


def test_rows_are_updated_and_deleted():
    app = App("app")
    app.faust_table("old", "cities", value=str).to("out")
    driver = TestDriver(app)
    for value in (b'"Brno"', b'"Praha"', None):
        driver.send("old-cities-changelog", value, key=b'"ann"')
    assert [each[:2] for each in driver.read("out")] == [(b"ann", b"Brno"), (b"ann", b"Praha"), (b"ann", None)]
