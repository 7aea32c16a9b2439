"""Marked secrets in every setting that holds one, and in what clients say: nothing that leaves the process has them.

Looked at: the process list, the log at its most talkative, the audit log, every file of the data directory,
DescribeConfigs, refusals, metrics, `moldau config show`, and what a start says that fails.
"""

from __future__ import annotations

import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.core.config.node_config import options
from moldau.core.config.oauth_config import CALLBACK_HANDLER_KEY, UNSIGNED_HANDLER
from moldau.core.config.sasl_config import is_secret, listener_options
from moldau.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    ScramCredentialUpsertion,
)
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from moldau.security.sasl.scram import ScramMechanism, salted_password
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import clean_environment
from tests.support.cli.in_process import run_with_files
from tests.support.security.certificates import Site
from tests.support.security.sasl_logins import by_bearer, by_password, by_scram, new_token
from tests.support.security.token_issuer import claims, token
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire

MARK = "hunter2"  # stands in every secret
PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
LISTENER = "listener.name.inside"


def settings(directory: Path, port: int, metrics_port: int) -> dict[str, str]:
    """Every secret setting there is, marked; those of TLS with values that a start takes."""
    site = Site(directory)
    given = {key: f"{MARK}-{key}" for key, option in options().items() if option.secret and not key.startswith("ssl.")}
    return {
        **given,
        "moldau.remote.storage.s3.access.key.id": "name",
        "log.dirs": str(directory / "data"),
        "listeners": f"INSIDE://127.0.0.1:{port},TLS://127.0.0.1:0",
        "listener.security.protocol.map": "INSIDE:SASL_PLAINTEXT,TLS:SSL",
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,OAUTHBEARER",
        f"{LISTENER}.plain.sasl.jaas.config": f'{PLAIN} user_alice="{MARK}-alice" user_bob="{MARK}-bob";',
        f"{LISTENER}.oauthbearer.{CALLBACK_HANDLER_KEY}": UNSIGNED_HANDLER,
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": site.broker,
        "moldau.metrics.listener": f"127.0.0.1:{metrics_port}",
        "moldau.log.level": "TRACE",
        "moldau.audit.dir": str(directory / "audit"),
        "moldau.audit.administration": "all",
        "connection.failed.authentication.delay.ms": "10",
    }


def misuse(port: int) -> Iterator[str]:
    """Clients say secrets, right and wrong ones; what they are answered, as text."""
    with Wire("127.0.0.1", port) as wire:
        yield repr(by_password(wire, "alice", f"{MARK}-wrong"))
    with Wire("127.0.0.1", port) as wire:
        yield repr(by_password(wire, f"{MARK}-in-the-wrong-place", "x"))
    with Wire("127.0.0.1", port) as wire:
        yield repr(by_bearer(wire, token(claims(0), {"alg": "none", "sub": MARK}, lambda _: b"")))
    with Wire("127.0.0.1", port) as wire:
        yield repr(by_password(wire, "alice", f"{MARK}-alice"))
        salted = salted_password(ScramMechanism.SCRAM_SHA_256, f"{MARK}-carol", b"salt", 4096)
        wanted = ScramCredentialUpsertion("carol", 1, 4096, b"salt", salted)
        request = AlterUserScramCredentialsRequest(upsertions=[wanted])
        yield repr(wire.call(request, AlterUserScramCredentialsResponse, 0))
        for resource in ("1", ""):
            asked = DescribeConfigsRequest([DescribeConfigsResource(4, resource, None)], True, True)
            yield repr(wire.call(asked, DescribeConfigsResponse, 4))
        for key in ("ssl.key.password", f"{LISTENER}.plain.sasl.jaas.config", "delegation.token.secret.key"):
            change = AlterConfigsResource(4, "1", [AlterableConfig(key, 0, MARK)])
            answer = wire.call(IncrementalAlterConfigsRequest([change]), IncrementalAlterConfigsResponse, 1)
            assert answer.responses[0].error_code
            yield repr(answer)
        delegated = new_token(wire)
        assert delegated.error_code == 0
        secrets.append(bytes(delegated.hmac))
        secrets.append(salted)
    with Wire("127.0.0.1", port) as wire:
        yield repr(by_scram(wire, "carol", f"{MARK}-carol"))


secrets: list[bytes] = []  # those that only came up while the broker ran


def run(*arguments: str) -> str:
    """What a command of ours says."""
    command = [sys.executable, "-m", "moldau", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, env=clean_environment(), timeout=60, check=False)
    return done.stdout + done.stderr


@pytest.mark.slow
def test_no_secret_leaves_the_process(tmp_path: Path) -> None:
    port = free_port()
    metrics_port = free_port()
    given = settings(tmp_path, port, metrics_port)
    file = tmp_path / "server.properties"
    file.write_text("".join(f"{key}={value}\n" for key, value in given.items()))
    said: dict[str, str] = {}
    log = tmp_path / "log"
    with log.open("wb") as out:
        command = [sys.executable, "-m", "moldau", "serve", "-c", str(file)]
        broker = subprocess.Popen(command, stdout=out, stderr=out, env=clean_environment())
    try:
        wait_until(lambda: "ready" in log.read_text() or broker.poll() is not None, state=log.read_text)
        assert broker.poll() is None, log.read_text()
        said["answers"] = "\n".join(misuse(port))
        said["the process list"] = Path(f"/proc/{broker.pid}/cmdline").read_text()
        for path in ("metrics", "readyz"):
            with urllib.request.urlopen(f"http://127.0.0.1:{metrics_port}/{path}", timeout=30) as page:
                said[path] = page.read().decode()
    finally:
        broker.terminate()
        broker.wait(60)
    said["the log"] = log.read_text()
    kept = [path for name in ("data", "audit") for path in (tmp_path / name).rglob("*") if path.is_file()]
    assert {path.parent.name for path in kept} >= {"audit", "__cluster_metadata-0"}
    said |= {str(path): path.read_bytes().decode("latin-1") for path in kept}
    code, out, err = run_with_files(["config", "show", str(file), "--all", "--output", "json"], clean_environment())
    assert code == 0, err
    said["config show"] = out.decode() + err
    file.write_text(file.read_text() + f"{LISTENER}.plain.sasl.jaas.config={PLAIN} user_alice={MARK}\n")
    said["a start that fails"] = run("serve", "-c", str(file))
    assert "end with ';'" in said["a start that fails"]
    hidden = [MARK, *(secret.decode("latin-1") for secret in secrets)]
    assert len(hidden) == 3
    assert [(where, what) for where, text in said.items() for what in hidden if what in text] == []
    assert "carol" in "".join(said.values())  # the search would have found something


@pytest.mark.parametrize("key", [key for key, option in options().items() if option.secret])
def test_every_secret_is_known_by_its_name(key: str) -> None:
    assert is_secret(key)
    assert is_secret(f"{LISTENER}.{key}")
    assert all(option.secret for option in listener_options([f"{LISTENER}.{key}"]).values())
