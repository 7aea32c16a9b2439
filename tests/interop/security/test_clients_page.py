"""The examples of docs/security/clients.md, run in their order as they stand there, against the broker that the page sets up.

Only names are replaced: of the broker, and of the identity provider, which is an HTTPS server of this test.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.support import peer, requirements
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import clean_environment
from tests.support.security.token_issuer import claims, key_set, token

PAGE = Path(__file__).parents[3] / "docs" / "security" / "clients.md"
EXAMPLE = re.compile(r"^```(\w+)\n(.*?)^```", re.DOTALL | re.MULTILINE)
WRITES = re.compile(r'"(from [\w -]+)"')
CONSOLE_PRODUCER = shlex.join(peer.java("org.apache.kafka.tools.ConsoleProducer")[1:])


class TokenEndpoint(BaseHTTPRequestHandler):
    """Gives everybody a token of alice's, as an identity provider does for good client credentials."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        body = json.dumps({"access_token": token(claims(int(time.time()))), "token_type": "Bearer", "expires_in": 3600})
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, format: str, *args: object) -> None:
        """Quiet."""


@contextmanager
def identity_provider(port: int, certificate: Path) -> Iterator[None]:
    with ThreadingHTTPServer(("127.0.0.1", port), TokenEndpoint) as server:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield
        server.shutdown()


class Site:
    """A directory in which the page is followed."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.login_port = free_port()
        bin_path = directory / "bin"
        bin_path.mkdir()
        for name, text in {
            "moldau": f'#!/bin/sh\nexec {sys.executable} -m moldau "$@"\n',
            "kafka-console-producer.sh": f'#!/bin/sh\nexec java $KAFKA_OPTS {CONSOLE_PRODUCER} "$@"\n',
        }.items():
            (bin_path / name).write_text(text)
            (bin_path / name).chmod(0o755)
        self.environment = {
            **clean_environment(),
            "PATH": f"{bin_path}{os.pathsep}{os.environ['PATH']}",
            "MOLDAU_DATA_DIR": str(directory / "data"),
        }
        (directory / "keys").write_bytes(key_set())
        (directory / "token").write_text(token(claims(int(time.time()))))
        (directory / "alice.password").write_text("alice-secret\n")
        port = free_port()
        self._names = {
            "SASL_SSL://0.0.0.0:9093": f"SASL_SSL://127.0.0.1:{port}",
            "kafka.example.org:9093": f"localhost:{port}",
            "--host kafka.example.org": "--host localhost",
            "https://login.example.org/keys": (directory / "keys").as_uri(),
            "https://login.example.org/token": f"https://localhost:{self.login_port}/token",
        }

    def blocks(self) -> list[tuple[str, str]]:
        text = PAGE.read_text()
        for name, here in self._names.items():
            text = text.replace(name, here)
        return EXAMPLE.findall(text)

    def run(self, *command: str) -> str:
        done = subprocess.run(
            command, cwd=self.directory, env=self.environment, capture_output=True, text=True, timeout=100, check=False
        )
        assert done.returncode == 0, f"{command[-1]}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def follow(self, kind: str, text: str) -> str:
        """Do what a block says; its output."""
        if kind == "properties":
            name = text.split("\n", 1)[0].removeprefix("# ")
            (self.directory / name).write_text(text)
            return ""
        if kind == "python":
            return self.run(sys.executable, "-c", text)
        return self.run("bash", "-ec", commands(text))

    @contextmanager
    def broker(self, command: str) -> Iterator[None]:
        process = subprocess.Popen(
            ["bash", "-ec", f"exec {command}"],
            cwd=self.directory,
            env=self.environment,
            stderr=subprocess.PIPE,
            text=True,
        )
        assert process.stderr is not None
        said = ""
        while " is ready" not in said:
            line = process.stderr.readline()
            assert line, said
            said += line
        drain = threading.Thread(target=process.stderr.read, daemon=True)
        drain.start()
        try:
            yield
        finally:
            process.terminate()
            process.wait(30)
            drain.join()
            process.stderr.close()


def commands(text: str) -> str:
    """What is typed in a console block."""
    return re.sub(r"^\$ ", "", text, flags=re.MULTILINE)


@pytest.mark.interop
@pytest.mark.peer
def test_each_example_of_the_clients_page_writes_its_record(tmp_path: Path) -> None:
    requirements.need("kcat")
    requirements.need_peer()
    site = Site(tmp_path)
    (_, settings), (_, setup), *examples = site.blocks()
    site.follow("properties", settings)
    preparation, _, serve = commands(setup).strip().rpartition("\n")
    site.run("bash", "-ec", preparation)
    site.run("moldau", "cert", "issue", "login", "--host", "localhost")
    with identity_provider(site.login_port, tmp_path / "certs" / "login.pem"), site.broker(serve):
        output = [site.follow(kind, text) for kind, text in examples]
        (consumed,) = [each for each in output if each]
        assert "from kcat" in consumed.splitlines()
        command = "moldau consume orders --exit --command-config alice.properties -b"
        read = site.run("bash", "-ec", f"{command} {site._names['kafka.example.org:9093']}").splitlines()
    wanted = [value for _, text in examples for value in WRITES.findall(text)]
    assert len(wanted) >= 9
    assert sorted(read) == sorted(wanted)
