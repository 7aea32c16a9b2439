"""Headers whose names are no UTF-8 text, answered as confluent-kafka answers them."""

from __future__ import annotations

import ctypes
from typing import Any

from moldau.client.consumer.headers import all_headers, headers_of
from tests.support.cli.fake_client import FakeMessage


class Odd(FakeMessage):
    """The first call raises, later ones have NULL for the name."""

    def __init__(self) -> None:
        super().__init__(b"value", b"key")
        self.headers_ = [without_name(b"1"), ("plain", None)]
        self._calls = 0

    def headers(self) -> Any:
        self._calls += 1
        if self._calls == 1:
            raise SystemError("returned a result with an exception set")
        return self.headers_


def without_name(value: bytes) -> Any:
    ctypes.pythonapi.PyTuple_New.restype = ctypes.py_object
    pair = ctypes.pythonapi.PyTuple_New(2)
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(value))
    ctypes.c_void_p.from_address(id(pair) + tuple.__basicsize__ + ctypes.sizeof(ctypes.c_void_p)).value = id(value)
    return pair


def test_a_name_that_is_no_text_is_replaced_and_the_value_is_kept() -> None:
    odd = Odd()
    expected = [("\ufffd", b"1"), ("plain", None)]
    assert list(headers_of(odd)) == expected
    assert odd.headers() == expected, "later calls of anybody are safe"


def test_one_undecodable_header_name_does_not_affect_other_messages() -> None:
    plain = FakeMessage(b"value", b"key", headers=[("a", b"1")])
    assert all_headers([plain, FakeMessage(b"value", b"key")]) == [[("a", b"1")], ()]
    assert [list(each) for each in all_headers([plain, Odd()])] == [[("a", b"1")], [("\ufffd", b"1"), ("plain", None)]]


def test_headers_that_always_fail_to_decode_are_empty() -> None:
    class Silent(FakeMessage):
        def headers(self) -> Any:
            raise UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid start byte")

    assert not headers_of(Silent(b"value", b"key"))
