"""Concurrent calls share one execution."""

from __future__ import annotations

import asyncio

from moldau.client.events.combined_calls import CombinedCalls


def test_callers_share_a_result_or_an_error() -> None:
    async def inverses(numbers: list[int]) -> list[float]:
        return [1 / number for number in numbers]

    async def case() -> None:
        call = CombinedCalls(inverses)
        errors = await asyncio.gather(call(0), call(1), return_exceptions=True)
        assert list(map(type, errors)) == [ZeroDivisionError] * 2
        assert await asyncio.gather(call(1), call(2)) == [[1, 0.5]] * 2

    asyncio.run(case())


def test_a_running_call_takes_no_new_caller_and_ends_with_its_last_one() -> None:
    async def case() -> None:
        begun: asyncio.Queue[asyncio.Future[None]] = asyncio.Queue()

        async def echo(numbers: list[int]) -> list[int]:
            begun.put_nowait(release := asyncio.Future())
            await release
            return numbers

        call = CombinedCalls(echo)
        leaving, staying = (asyncio.create_task(call(number)) for number in (1, 2))
        first = await begun.get()
        late = asyncio.create_task(call(3))
        second = await begun.get()
        leaving.cancel()
        late.cancel()
        await asyncio.wait([leaving, late])
        assert second.cancelled()
        first.set_result(None)
        assert await staying == [1, 2]

    asyncio.run(case())
