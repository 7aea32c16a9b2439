"""What this machine can do without a broker. A row shows it beside its own rate."""

from __future__ import annotations

import os
import socket
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench.build import program
from bench.figures import Ceiling
from bench.sides import run_program

SECONDS = 0.5
_BATCH_BYTES = 170  # one record of 100 bytes
_COPY_BYTES = 1 << 20


def echo_server(connections: int, seconds: float = SECONDS) -> Ceiling:
    """Requests per second of the benchmark's client against a server that only responds."""
    with subprocess.Popen([program("echo")], stdout=subprocess.PIPE) as server:
        assert server.stdout is not None
        try:
            port = int(server.stdout.readline())
            load = run_program("produce_load", port=port, topic="t", connections=connections, seconds=seconds, warmup=0)
        finally:
            server.kill()
    return Ceiling("an echo server in C", load["rate"])


def synced_appends(directory: Path, writers: int, seconds: float = SECONDS) -> Ceiling:
    """Records per second if each sync of a file covers one record of every writer."""
    data = bytes(_BATCH_BYTES * writers)
    syncs = 0
    begun = time.monotonic()
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        while (elapsed := time.monotonic() - begun) < seconds:
            file.write(data)
            os.fdatasync(file)
            syncs += 1
    return Ceiling("append and `fdatasync`", syncs * writers / elapsed)


def loopback_copy(seconds: float = SECONDS) -> Ceiling:
    """MB per second from one thread's memory to another's, over one TCP connection."""

    def send(address: tuple[str, int]) -> None:
        data = bytearray(b"x" * _COPY_BYTES)
        with socket.create_connection(address) as sender:
            while time.monotonic() - begun < seconds:
                sender.sendall(data)

    room = bytearray(_COPY_BYTES)
    total = 0
    begun = time.monotonic()
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send, listener.getsockname())
        with listener.accept()[0] as receiver:
            while size := receiver.recv_into(room):
                total += size
        sending.result()
    return Ceiling("a plain copy over loopback", total / 1e6 / (time.monotonic() - begun))
