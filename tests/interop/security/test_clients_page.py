"""Every sample of docs/security/clients.md writes its record, also those that need Java, kcat or an identity provider.

The broker has the settings of index.md and logins.md. Only the addresses are replaced.
"""

from __future__ import annotations

import ast
import asyncio
import json
import os
import re
import shlex
import ssl
import subprocess
import sys
import threading
import time
import tomllib
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.manual.secured_platform import ADDRESS, secured_platform
from tests.manual.shell import commands_of
from tests.support import peer, requirements
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import clean_environment
from tests.support.security.token_issuer import claims, key_set, token

PAGE = Path(__file__).parents[3] / "docs" / "security" / "clients.md"
EXAMPLE = re.compile(r'^```(\w+)(?: title="([^"]+)")?\n(.*?)^```', re.DOTALL | re.MULTILINE)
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
            "MOLDAU_COMMAND_CONFIG": "operator.properties",
        }
        (directory / "keys").write_bytes(key_set())
        (directory / "token").write_text(token(claims(int(time.time()))))
        self.address = f"127.0.0.1:{free_port()}"
        self._variables: dict[str, object] = {}
        self._names = {
            ADDRESS: self.address,
            "https://login.example.org/keys": (directory / "keys").as_uri(),
            "https://login.example.org/token": f"https://localhost:{self.login_port}/token",
        }

    def blocks(self, page: Path) -> list[tuple[str, str, str]]:
        text = page.read_text()
        for name, here in self._names.items():
            text = text.replace(name, here)
        return EXAMPLE.findall(text)

    def run(self, *command: str) -> str:
        done = subprocess.run(
            command, cwd=self.directory, env=self.environment, capture_output=True, text=True, timeout=100, check=False
        )
        assert done.returncode == 0, f"{command[-1]}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def follow(self, language: str, title: str, text: str) -> None:
        if title:
            (self.directory / title).write_text(text)
        elif language == "python":
            with chdir(self.directory):
                if coroutine := eval(compile(text, "sample", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), self._variables):
                    asyncio.run(coroutine)
        else:
            self.run("bash", "-ec", "\n".join(command.text for command in commands_of(text)))


@pytest.mark.external
def test_each_example_of_the_clients_page_writes_its_record(tmp_path: Path) -> None:
    requirements.need("kcat")
    requirements.need_peer()
    site = Site(tmp_path)
    (oauth,) = [text for _, _, text in site.blocks(PAGE.with_name("logins.md")) if "OAUTHBEARER" in text]
    examples = site.blocks(PAGE)
    with secured_platform(tmp_path, site.address, tomllib.loads(oauth)["broker"]):
        site.run("moldau", "cert", "issue", "login", "--host", "localhost")
        site.run("moldau", "role", "grant", "writer", "oidc-alice", "--topic", "orders")
        with identity_provider(site.login_port, tmp_path / "certs" / "login.pem"):
            for example in examples:
                site.follow(*example)
        read = site.run("moldau", "consume", "orders", "--exit").splitlines()
    wanted = [value for _, _, text in examples for value in WRITES.findall(text)]
    assert len(wanted) >= 11
    assert sorted(read) == sorted(wanted)
