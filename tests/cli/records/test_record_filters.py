"""Which records pass."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.cli.records.record_filters import compile_filters


class Message:
    def __init__(self, key: bytes | None, value: bytes | None, headers: list[tuple[str, bytes | None]] | None) -> None:
        self._all: tuple[Any, ...] = (key, value, headers)

    def key(self) -> Any:
        return self._all[0]

    def value(self) -> Any:
        return self._all[1]

    def headers(self) -> Any:
        return self._all[2]


RECORD = Message(b"user-1", b"login\nfailed", [("source", b"web"), ("trace", None)])


@pytest.mark.parametrize(
    ("keys", "values", "headers", "passes"),
    [
        (["user-*"], [], [], True),
        (["user"], [], [], False),
        (["x", "user-?"], [], [], True),
        ([], ["*failed*"], [], True),
        ([], ["login"], [], False),
        (["user-[!1]"], [], [], False),
        (["*"], ["*ok*"], [], False),
        ([], [], [("source", "w*")], True),
        ([], [], [("source", "api"), ("source", "web")], True),
        ([], [], [("source", "web"), ("missing", "*")], False),
        ([], [], [("trace", "*")], False),
    ],
)
def test_a_record_must_match_the_key_value_and_header_filters(
    keys: list[str], values: list[str], headers: list[tuple[str, str]], passes: bool
) -> None:
    keep = compile_filters(keys, values, headers)
    assert keep is not None
    assert keep(RECORD) is passes


def test_no_filters_compile_to_none() -> None:
    assert compile_filters([], [], []) is None


def test_nulls_match_nothing_and_bytes_need_no_encoding() -> None:
    keep = compile_filters(["*"], [], [])
    assert keep is not None
    assert not keep(Message(None, b"v", None))
    assert keep(Message(b"\xff\xfe", b"v", None))
