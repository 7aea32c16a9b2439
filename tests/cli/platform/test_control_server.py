"""The socket of `moldau up` outlasts a cleaner of /tmp, and those of killed platforms do not pile up."""

import asyncio
import shutil
import socket
from pathlib import Path

from moldau.cli.common import platform_socket
from moldau.cli.platform import control_server
from moldau.core.base.unix_sockets import socket_directory
from tests.support.waiting import async_wait_until


def test_only_dead_sockets_are_removed_and_a_removed_one_returns(monkeypatch):
    async def serve(directory):
        server = control_server.ControlServer(None)
        await server.listen()
        assert set(directory.iterdir()) == {directory / "live", *platform_socket.sockets_of(Path())}
        shutil.rmtree(directory)
        renewing = asyncio.create_task(server.keep_listening())
        await async_wait_until(lambda: platform_socket.sockets_of(Path()))
        renewing.cancel()
        server.close()
        assert not any(directory.iterdir())

    with socket_directory() as name, socket.socket(socket.AF_UNIX) as live, socket.socket(socket.AF_UNIX) as dead:
        monkeypatch.setattr(platform_socket, "sockets_directory", lambda: Path(name))
        monkeypatch.setattr(control_server, "_RENEW_S", 0)
        dead.bind(f"{name}/dead")
        live.bind(f"{name}/live")
        live.listen()
        asyncio.run(asyncio.wait_for(serve(Path(name)), 60))
