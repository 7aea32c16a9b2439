"""What a confined process can do with files, sockets and a process that the test creates."""

import json
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from moldau.core.base.errors import ConfigError
from moldau.serialization.masks.resolver import ServerMasks
from moldau.serialization.masks.rules import MaskingRules
from moldau.sql.service import sandbox
from moldau.sql.service.limits import SqlLimits
from moldau.sql.service.queries import QueryService

PROGRAM = """
import json, os, socket, sys, threading
from moldau.sql.service.sandbox import Access, confine

broker, other, neighbour = map(int, sys.argv[1:4])
bound = socket.socket()
bound.bind(("127.0.0.1", 0))
confine(Access({"ca.pem": 0}, [broker]), "own")

def attempt():
    for code in json.loads(sys.argv[4]):
        try:
            exec(code)
            print(code)
        except PermissionError:
            pass

thread = threading.Thread(target=attempt)
thread.start()
thread.join()
"""
ALLOWED = [
    "open('ca.pem')",
    "open('own/new', 'w'); os.remove('own/new')",
    "import ssl, msgspec",
    "socket.create_connection(('127.0.0.1', broker))",
]
DENIED_SINCE = {
    "open('data')": 1,
    "os.listdir()": 1,
    "open('ca.pem', 'a')": 1,
    "os.chmod('data', 0o644)": 1,
    "os.execv(sys.executable, ['python', '-V'])": 1,
    "open(f'/proc/{neighbour}/environ')": 1,
    "bound.listen()": 1,
    "socket.socket(socket.AF_UNIX)": 1,
    "socket.create_connection(('127.0.0.1', other))": 4,
    "os.kill(neighbour, 0)": 6,
    "socket.socket(type=socket.SOCK_DGRAM).connect(('127.0.0.1', other))": 10,
}


@pytest.mark.external
def test_a_thread_of_a_confined_process_has_only_the_granted_access(tmp_path: Path) -> None:
    if not (version := sandbox.landlock_version()):
        pytest.skip("the kernel has no Landlock")
    (tmp_path / "own").mkdir()
    (tmp_path / "ca.pem").touch()
    (tmp_path / "data").touch()
    attempts = [*(code for code, since in DENIED_SINCE.items() if since <= version), *ALLOWED]
    with (
        socket.create_server(("127.0.0.1", 0)) as broker,
        socket.create_server(("127.0.0.1", 0)) as other,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as neighbour,
    ):
        arguments = map(json.dumps, (broker.getsockname()[1], other.getsockname()[1], neighbour.pid, attempts))
        output = subprocess.check_output([sys.executable, "-c", PROGRAM, *arguments], cwd=tmp_path, text=True)
    assert output.splitlines() == ALLOWED


def test_a_missing_sandbox_is_logged_or_rejected(monkeypatch: pytest.MonkeyPatch, caplog) -> None:
    monkeypatch.setattr(sandbox, "landlock_version", lambda: 0)
    for mode in ("auto", "off"):
        QueryService("", SqlLimits(sandbox=mode), ServerMasks(MaskingRules())).close()
    assert caplog.text.count("no sandbox") == 1
    with pytest.raises(ConfigError, match="--sql-sandbox"):
        QueryService("", SqlLimits(sandbox="required"), ServerMasks(MaskingRules()))
