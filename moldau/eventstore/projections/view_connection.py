"""What an async handler gets as its database when the driver is a blocking one."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Self, TypeVar

if TYPE_CHECKING:
    from sqlalchemy import Connection, CursorResult, Result, ScalarResult

T = TypeVar("T")


class AsyncViewConnection:
    """The statement methods of SQLAlchemy's `AsyncConnection`. Results are buffered. Valid in one handler call."""

    def __init__(self, connection: Connection, submit: Callable[[Callable[[], Any]], Awaitable[Any]]) -> None:
        self.dialect = connection.dialect
        self._connection, self._submit = connection, submit
        self._unfinished: dict[object, Coroutine[Any, Any, Any]] = {}
        self._is_open = True

    def execute(self, *arguments: Any, **options: Any) -> Coroutine[Any, Any, Result[Any]]:
        return self.run_sync(lambda connection: _buffered(connection.execute(*arguments, **options)))

    def exec_driver_sql(self, *arguments: Any, **options: Any) -> Coroutine[Any, Any, Result[Any]]:
        return self.run_sync(lambda connection: _buffered(connection.exec_driver_sql(*arguments, **options)))

    def scalar(self, *arguments: Any, **options: Any) -> Coroutine[Any, Any, Any]:
        return self.run_sync(lambda connection: connection.scalar(*arguments, **options))

    def scalars(self, *arguments: Any, **options: Any) -> Coroutine[Any, Any, ScalarResult[Any]]:
        return self.run_sync(lambda connection: _buffered(connection.execute(*arguments, **options)).scalars())

    def run_sync(self, function: Callable[..., T], *arguments: Any, **options: Any) -> Coroutine[Any, Any, T]:
        """Call `function(connection, ...)` with the blocking connection, for example to use a `Session`."""

        async def call() -> Any:
            try:
                if not self._is_open:
                    raise RuntimeError("a handler's database cannot be used after the handler has returned")
                return await self._submit(lambda: function(self._connection, *arguments, **options))
            finally:
                self._unfinished.pop(call, None)

        self._unfinished[call] = coroutine = call()
        return coroutine

    @asynccontextmanager
    async def begin_nested(self) -> AsyncIterator[None]:
        """A savepoint, which an exception rolls back."""
        savepoint = await self.run_sync(lambda connection: connection.begin_nested())
        try:
            yield
        except Exception:
            await self.run_sync(lambda _: savepoint.rollback())
            raise
        await self.run_sync(lambda _: savepoint.commit())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._is_open = False
        for coroutine in self._unfinished.values():
            if inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
                coroutine.close()
        if self._unfinished and kind is None:
            raise TypeError("an async handler did not await a statement: write `await database.execute(...)`")


def _buffered(result: CursorResult[Any]) -> Result[Any]:
    """Fetch the rows now: the cursor belongs to this thread."""
    if not result.returns_rows or result.cursor is None:
        return result
    buffered: Any = result.freeze()()
    buffered.rowcount = result.rowcount
    return buffered  # type: ignore[no-any-return]
