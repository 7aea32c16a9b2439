"""A whole service on a real broker leaves no personal value in any file or log, and the command forgets it."""

import asyncio
import base64
import contextlib
import logging
import re
import zlib
from pathlib import Path
from typing import Annotated

import msgspec
import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.eventstore import Decider, Personal, Process, ProcessManager, Recorded, Snapshots, Store, Subscription
from tests.support.brokers.in_process import InProcessBroker

PLANTED = "Zdislava Planted-Value"


class Opened(msgspec.Struct, frozen=True, tag="account-opened"):
    owner: Annotated[str, Personal(mask="(forgotten)")]
    branch: str = "a public value"


owners: Decider[str, str] = Decider(
    str, lambda name, _: [Opened(name)], lambda _, event: event.owner, snapshots=Snapshots("owner", str, every=1)
)
letters = Subscription("letters", retries=0)
welcome = ProcessManager("welcome", list[str])


@letters.on(Opened)
async def fails(recorded: Recorded) -> None:
    raise ValueError(recorded.event.owner)


@welcome.on(Opened, correlate=lambda _: "all")
def remembers(process: Process[list[str]], recorded: Recorded) -> None:
    process.state.append(recorded.event.owner)


def readable(data: bytes) -> bytes:
    """The bytes, and what their Base64 strings decode and inflate to."""
    parts = [data]
    for text in re.findall(rb'"([A-Za-z0-9+/]{16,}=*)"', data):
        with contextlib.suppress(ValueError, zlib.error):
            parts.append(base64.b64decode(text))
            parts.append(zlib.decompress(parts[-1]))
    return b"".join(parts)


def files_with(text: str, directory: Path) -> list[str]:
    files = (path for path in directory.rglob("*") if path.is_file())
    return [str(path) for path in files if text.encode() in readable(path.read_bytes())]


@pytest.mark.slow
def test_no_file_has_a_personal_value(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, capsys: pytest.CaptureFixture[str]
) -> None:
    caplog.set_level(logging.DEBUG)
    keys = f"sqlite:///{tmp_path}/keys.db"
    (tmp_path / "broker").mkdir()
    with InProcessBroker(tmp_path / "broker") as broker:
        address = f"127.0.0.1:{broker.port}"
        store = Store("accounts", [Opened], keys=keys, bootstrap_servers=address, index=tmp_path / "index")

        async def write() -> None:
            async with store:
                await store.handle(owners, "acc-1", PLANTED)
                await store.atomically(lambda transaction: transaction.handle(owners, "acc-1", PLANTED))
                await store.load(owners, "acc-1")
                await letters.run(store, once=True)
                await welcome.run(store, once=True)
                assert await letters.parked(store)
                process = await welcome.load(store, "all")
                assert process is not None
                assert process.state == [PLANTED] * 2

        async def owner() -> str:
            async with store:
                return (await store.load(owners, "acc-1"))[0]

        asyncio.run(write())
        assert asyncio.run(owner()) == PLANTED
        command = ["eventstore", "forget", "accounts", "acc-1", "acc-typo", "-b", address]
        assert run([*command, "--keys", keys]) == Exit.USAGE, "it needs a confirmation"
        assert run([*command, "--keys", f"{keys}.wrong", "--yes"]) == Exit.ERROR
        assert "is not the key database" in capsys.readouterr().err
        assert run([*command, "--keys", keys, "--yes"]) == 0
        assert "acc-1 is forgotten\nacc-typo is forgotten (it never had a key" in capsys.readouterr().err
        assert asyncio.run(owner()) == "(forgotten)"
    assert files_with("a public value", tmp_path / "broker")
    assert files_with("moldau.snapshot", tmp_path / "broker")
    assert files_with(PLANTED, tmp_path) == []
    assert PLANTED not in caplog.text
