"""A pending answer is given once, heard once, and may be abandoned."""

from __future__ import annotations

import pytest

from moldau.core.base.pending import Pending, completed


def test_complete_calls_the_listener_at_once_and_only_once() -> None:
    heard: list[int] = []
    pending: Pending[int] = Pending()
    pending.then(heard.append)
    assert heard == []
    pending.complete(7)
    assert heard == [7]
    pending.complete(8)
    assert (heard, pending.value) == ([7], 7)


def test_a_late_listener_hears_at_once() -> None:
    heard: list[int] = []
    pending: Pending[int] = Pending()
    pending.complete(7)
    pending.then(heard.append)
    assert heard == [7]


def test_abandon_calls_back_once_and_silences_the_listener() -> None:
    told: list[str] = []
    heard: list[int] = []
    pending: Pending[int] = Pending(lambda: told.append("gone"))
    pending.then(heard.append)
    pending.abandon()
    pending.abandon()
    pending.complete(7)
    assert (told, heard) == (["gone"], [])


def test_a_completed_answer_cannot_be_abandoned() -> None:
    told: list[str] = []
    pending: Pending[int] = Pending(lambda: told.append("gone"))
    pending.complete(7)
    pending.abandon()
    assert told == []


def test_two_listeners_are_a_bug() -> None:
    pending: Pending[int] = Pending()
    pending.then(lambda _: None)
    with pytest.raises(RuntimeError):
        pending.then(lambda _: None)


def test_a_mapped_response_completes_and_is_abandoned_with_its_source() -> None:
    assert completed(7).map(str).value == "7"
    source: Pending[int] = Pending()
    mapped = source.map(str)
    source.complete(8)
    assert mapped.value == "8"
    source = Pending()
    source.map(str).abandon()
    assert (source.done, source.value) == (True, None)
