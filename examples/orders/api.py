"""The HTTP service. Its only state is in the event store, so any number of copies can run."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated, Any
from uuid import UUID

from fastapi import FastAPI, Header, HTTPException, Request
from fastapi.responses import FileResponse, JSONResponse
from orders import ORDERS, Cancel, Id, NotAllowed, Pay, Place
from sqlalchemy import create_engine, inspect
from sse_starlette import EventSourceResponse
from stock import STOCK, Receive, Reserve
from store import DATA, STORE
from views import VIEW

from moldau.eventstore import Conflict, KeysUnavailable, SubjectForgotten, Transaction, Unreachable, ViewTimeout

DATABASE = create_engine(f"sqlite:///{DATA / 'view.db'}")

# A client that got no response, or 503, repeats its request with the same key. It takes effect once.
Key = Annotated[UUID | None, Header(alias="Idempotency-Key")]
IfMatch = Annotated[str | None, Header(pattern=r'^"[0-9]{1,15}"$')]


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[None]:
    async with STORE:
        yield


app = FastAPI(title="Orders", lifespan=lifespan)


@app.exception_handler(NotAllowed)
@app.exception_handler(SubjectForgotten)
async def rejected(_request: Request, error: Exception) -> JSONResponse:
    return JSONResponse({"detail": str(error)}, 409)


@app.exception_handler(Conflict)
@app.exception_handler(KeysUnavailable)
@app.exception_handler(Unreachable)
@app.exception_handler(ViewTimeout)
async def try_again(request: Request, error: Exception) -> JSONResponse:
    is_stale = isinstance(error, Conflict) and "If-Match" in request.headers
    return JSONResponse({"detail": str(error)}, 412 if is_stale else 503)


@app.post("/stock/{sku}")
async def receive(sku: Id, command: Receive, key: Key = None) -> dict[str, str]:
    appended = await STORE.handle(STOCK, f"stock-{sku}", command, id=key)
    return {"position": str(appended.position)}


@app.get("/stock/{sku}")
async def show_stock(sku: Id) -> dict[str, int]:
    available, _ = await STORE.load(STOCK, f"stock-{sku}")
    return {"available": available}


@app.post("/orders/{order}")
async def place(order: Id, command: Place, key: Key = None) -> dict[str, str]:
    """Place the order and reserve its stock: both or neither."""

    async def place_and_reserve(tx: Transaction) -> None:
        await tx.handle(ORDERS, f"order-{order}", command)
        await tx.handle(STOCK, f"stock-{command.sku}", Reserve(order=f"order-{order}", quantity=command.quantity))

    committed = await STORE.atomically(place_and_reserve, id=key)
    return {"position": str(committed.position)}


async def update(order: str, command: Pay | Cancel, key: UUID | None, etag: str | None) -> dict[str, str]:
    expected = None if etag is None else int(etag.strip('"'))
    appended = await STORE.handle(ORDERS, f"order-{order}", command, id=key, expected=expected)
    return {"position": str(appended.position)}


@app.post("/orders/{order}/payment")
async def pay(order: Id, command: Pay, key: Key = None, if_match: IfMatch = None) -> dict[str, str]:
    return await update(order, command, key, if_match)


@app.post("/orders/{order}/cancellation")
async def cancel(order: Id, key: Key = None, if_match: IfMatch = None) -> dict[str, str]:
    return await update(order, Cancel(), key, if_match)


@app.get("/orders/{order}")
async def show_order(order: Id) -> JSONResponse:
    """From the order's events, so it is always current."""
    state, version = await STORE.load(ORDERS, f"order-{order}")
    if not version:
        raise HTTPException(404, "there is no such order")
    return JSONResponse({"status": state.status}, headers={"ETag": f'"{version}"'})


@app.get("/orders/{_order}/page")
async def show_page(_order: Id) -> FileResponse:
    return FileResponse("order.html")


@app.get("/orders/{order}/changes")
async def follow_order(order: Id) -> EventSourceResponse:
    states = STORE.follow(ORDERS, f"order-{order}")
    messages = (json.dumps({"status": state.status, "version": version}) async for state, version in states)
    return EventSourceResponse(messages)


@app.get("/customers/{customer}/orders")
def list_orders(customer: Id, after: str | None = None) -> list[dict[str, Any]]:
    """From the view. With the `position` of a write as `after`, the list includes that write."""
    if after is not None:
        try:
            VIEW.wait_for_sync(after, DATABASE)
        except ValueError as error:  # it is not a position of this store
            raise HTTPException(422, str(error)) from None
    with DATABASE.connect() as database:
        if not inspect(database).has_table(VIEW.table.name):  # the projection has never run
            return []
        rows = database.execute(VIEW.table.select().filter_by(customer=customer).order_by("stream").limit(1000))
        return [{"id": row.stream.removeprefix("order-"), **row.state} for row in rows]


@app.delete("/customers/{customer}")
async def forget(customer: Id) -> dict[str, str]:
    """Destroy the customer's key. The orders stay, without the address."""
    await STORE.forget(customer)
    return {"position": str(await STORE.end())}
