"""The wait functions of the tests return the awaited value, and explain a timeout."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.waiting import async_wait_until, wait_until


def test_the_first_true_value_is_returned() -> None:
    values = iter([None, 0, "ready", "later"])
    assert wait_until(lambda: next(values)) == "ready"


def test_a_timeout_shows_the_source_the_variables_and_the_state() -> None:
    offsets = [3, 5]
    with pytest.raises(AssertionError) as raised:
        wait_until(lambda: 7 in offsets, state=lambda: "re" + "balancing", timeout_s=0)
    assert "lambda: 7 in offsets" in str(raised.value)
    assert "offsets = [3, 5]" in str(raised.value)
    assert "state: rebalancing" in str(raised.value)


def test_a_state_that_raises_does_not_hide_the_timeout() -> None:
    with pytest.raises(AssertionError, match=r"a leader is elected\n.*ZeroDivisionError"):
        wait_until(lambda: False, "a leader is elected", state=lambda: 1 / 0, timeout_s=0)


def test_an_exception_of_the_condition_ends_the_wait() -> None:
    divisors = iter([0, 1])
    with pytest.raises(ZeroDivisionError):
        wait_until(lambda: 1 / next(divisors))


def test_the_async_form_lets_the_loop_run() -> None:
    async def wait_for_a_callback() -> list[str]:
        calls: list[str] = []
        asyncio.get_running_loop().call_soon(calls.append, "called")
        return await async_wait_until(lambda: calls)

    assert asyncio.run(wait_for_a_callback()) == ["called"]


def test_the_async_form_awaits_its_condition() -> None:
    values = iter([None, "ready"])

    async def next_value() -> str | None:
        return next(values)

    assert asyncio.run(async_wait_until(next_value)) == "ready"


def test_the_async_form_times_out() -> None:
    with pytest.raises(AssertionError, match="a leader is elected"):
        asyncio.run(async_wait_until(lambda: False, "a leader is elected", timeout_s=0))
