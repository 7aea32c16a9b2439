"""A debug bundle of a running broker whose every secret is marked."""

from __future__ import annotations

import json
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from moldau.core.config.sasl_config import is_secret
from tests.core.server.test_secrets import MARK, settings
from tests.support.brokers.moldau_broker import variable_of
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import clean_environment
from tests.support.cli.in_process import run_with_files
from tests.support.waiting import wait_until

PARTS_WANTED = {
    "versions.json",
    "machine.json",
    "broker.json",
    "files.txt",
    "cluster.json",
    "groups.json",
    "settings.json",
    "quorum.json",
    "metrics.txt",
    "log-1.txt",
    "parts.json",
}


@pytest.mark.slow
def test_the_bundle_has_all_parts_and_no_secrets(tmp_path: Path) -> None:
    port = free_port()
    metrics_port = free_port()
    given = settings(tmp_path, port, metrics_port)
    secret = {variable_of(key): text for key, text in given.items() if is_secret(key)}
    environment = {**clean_environment(), **secret, "SHOP_TOKEN": f"{MARK}-of-a-shop"}
    file = tmp_path / "server.properties"
    file.write_text("".join(f"{key}={text}\n" for key, text in given.items() if not is_secret(key)))
    client = tmp_path / "client.properties"
    client.write_text(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n"
        f"sasl.username=alice\nsasl.password={MARK}-alice\nbootstrap.servers=127.0.0.1:{port}\n"
    )
    log = tmp_path / "log"
    with log.open("ab") as said:
        serving = subprocess.Popen(
            [sys.executable, "-m", "moldau", "serve", "-c", str(file)],
            env=environment,
            stdin=subprocess.DEVNULL,
            stderr=said,
        )
    try:
        wait_until(lambda: serving.poll() is not None or b"moldau is ready" in log.read_bytes())
        assert serving.poll() is None, log.read_text()
        with log.open("a") as more:  # what other programs write beside it
            more.write(f"db password={MARK}-db https://shop:{MARK}-url@host/ {MARK}-of-a-shop Bearer {MARK}\n")
        command = ["debug", "bundle", str(tmp_path / "out.tgz"), "-c", str(file), "--log", str(log)]
        code, printed, messages = run_with_files([*command, "--command-config", str(client)], environment)
    finally:
        serving.terminate()
        serving.wait(60)
    assert code == 0, messages
    with tarfile.open(tmp_path / "out.tgz") as archive:
        found = {info.name.partition("/")[2]: archive.extractfile(info).read() for info in archive}  # type: ignore[union-attr]
    outcomes = json.loads(found["parts.json"])
    assert outcomes == dict.fromkeys(PARTS_WANTED - {"parts.json"}, "ok")
    assert found.keys() == PARTS_WANTED
    assert [name for name, content in found.items() if MARK.encode() in content] == []
    assert MARK not in printed.decode() + messages
    assert (tmp_path / "out.tgz").stat().st_mode & 0o777 == 0o600
    assert b"threads" in found["broker.json"]
    assert b"[hidden]" in found["log-1.txt"]
