"""Sends the commands in commands.jsonl, then random ones. With `moldau up --once` it sends only the file."""

import asyncio
import os
import random
from contextlib import suppress
from pathlib import Path

import msgspec
from accounts import Deposit, Rejected, Withdraw, account, store


class Request(msgspec.Struct):
    id: str  # a command with an id takes effect once, however often it is sent
    account: str
    command: Deposit | Withdraw


async def main() -> None:
    requests = msgspec.json.Decoder(Request).decode_lines(Path("commands.jsonl").read_bytes())
    async with store:
        for request in requests:
            try:
                await store.handle(account, request.account, request.command, id=request.id)
            except Rejected as error:
                print(f"{request.id} was rejected: {error}", flush=True)
        while not os.environ.get("MOLDAU_ONCE"):
            command = random.choice([Deposit, Withdraw])(random.randrange(100, 5_000))
            with suppress(Rejected):
                await store.handle(account, f"customer-{random.randint(1, 5)}", command)
            await asyncio.sleep(random.uniform(0.0, 0.3))


if __name__ == "__main__":
    asyncio.run(main())
