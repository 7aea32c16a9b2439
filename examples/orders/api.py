"""An HTTP service for orders and payments. Its only state is its events, so it survives kill -9.

Its arguments are its port and the folder with the view's database.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import threading
from collections.abc import Coroutine
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

import msgspec
from orders import EVENTS, ORDERS, Cancel, NotAllowed, Pay, Place
from sqlalchemy import Engine, create_engine
from views import list_orders

from moldau.eventstore import Store, Unreachable

COMMANDS = {"": Place, "payments": Pay, "cancellation": Cancel}


class Service:
    """What the routes do. Requests come on threads; the store lives on the event loop."""

    def __init__(self, store: Store, database: Engine) -> None:
        self._store = store
        self._database = database
        self._loop = asyncio.get_running_loop()

    def _wait(self, work: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(30)

    def command(self, path: list[str], body: bytes, key: str | None) -> tuple[int, Any]:
        """POST /orders/ID, /orders/ID/payments, /orders/ID/cancellation"""
        kind = COMMANDS.get("/".join(path[2:]))
        if path[0] != "orders" or len(path) < 2 or kind is None:
            return 404, {"error": "there is no such page"}
        try:
            command = msgspec.json.decode(body or b"{}", type=kind)
            # A client that got no answer sends the same Idempotency-Key again: the command is carried out once.
            done = self._wait(self._store.handle(ORDERS, path[1], command, id=key))
        except NotAllowed as error:
            return 409, {"error": str(error)}
        except (msgspec.MsgspecError, ValueError) as error:  # the second: of a key that is too long
            return 400, {"error": str(error)}
        except Unreachable as error:  # it may have been carried out: with the same key it can be sent again
            return 503, {"error": str(error)}
        return 200, {"order": path[1], "version": done.version}

    def query(self, path: list[str], customer: str | None) -> tuple[int, Any]:
        """GET /orders/ID from the order's events, GET /orders?customer=NAME from the view"""
        if path[0] != "orders" or len(path) > 2:
            return 404, {"error": "there is no such page"}
        if len(path) == 2:
            order, version = self._wait(self._store.load(ORDERS, path[1]))
            return (
                (200, {**msgspec.to_builtins(order), "version": version}) if version else (404, {"error": "no order"})
            )
        return 200, list_orders(self._database, customer)


def listen(service: Service, port: int) -> ThreadingHTTPServer:
    class Requests(BaseHTTPRequestHandler):
        def _answer(self, status: int, value: Any) -> None:
            body = json.dumps(value).encode() + b"\n"
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def do_GET(self) -> None:
            customer = parse_qs(urlsplit(self.path).query).get("customer", [None])[0]
            self._answer(*service.query(self._names(), customer))

        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self._answer(*service.command(self._names(), body, self.headers["Idempotency-Key"]))

        def _names(self) -> list[str]:
            return [unquote(name) for name in urlsplit(self.path).path.strip("/").split("/")]

        def log_message(self, format: str, *args: Any) -> None:
            """Quiet."""

    server = ThreadingHTTPServer(("127.0.0.1", port), Requests)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server


async def main(port: int, data: Path) -> None:
    address = os.environ.get("MOLDAU_BOOTSTRAP", "localhost:9092")
    stopping = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stopping.set)
    async with Store("orders", EVENTS, bootstrap_servers=address, index=data / "streams.db") as store:
        try:
            server = listen(Service(store, create_engine(f"sqlite:///{data / 'view.db'}")), port)
        except OSError as error:
            raise SystemExit(f"cannot listen on port {port}: {error.strerror}") from None
        url = f"http://127.0.0.1:{server.server_port}/orders"
        print(f"orders at {url}, events in the topic orders at {address}", flush=True)
        await stopping.wait()
        await asyncio.to_thread(server.shutdown)


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), Path(sys.argv[2])))
