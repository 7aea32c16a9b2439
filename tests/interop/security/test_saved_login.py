"""The file of `moldau tenant create --save` is all that Kafka's tools need, also with TLS."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from tests.support import requirements
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port
from tests.support.peer import run_tool

pytestmark = pytest.mark.external


def test_kafkas_tools_log_in_with_the_saved_file(tmp_path: Path) -> None:
    requirements.need_peer()
    certs = tmp_path / "certs"
    saved = tmp_path / "red.properties"
    secured = f"127.0.0.1:{free_port()}"
    assert run(["cert", "ca", "--dir", str(certs)]) == Exit.OK
    assert run(["cert", "issue", "broker", "--host", "127.0.0.1", "--dir", str(certs)]) == Exit.OK
    settings = {
        "listeners": f"PLAINTEXT://127.0.0.1:0,SASL_SSL://{secured}",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(certs / "broker.pem"),
        "listener.name.sasl_ssl.sasl.enabled.mechanisms": "SCRAM-SHA-256",
        "authorizer.class.name": STANDARD_AUTHORIZER,
        "super.users": "User:ANONYMOUS",
    }
    trust = tmp_path / "with-a-key.pem"
    trust.write_text((certs / "ca.pem").read_text() + (certs / "broker.pem").read_text())
    with InProcessBroker(tmp_path / "data", settings) as broker:
        plain = f"{broker.host}:{broker.port}"  # so the command has to find the SASL listener
        assert (
            run(["tenant", "create", "red", "--save", str(saved), "-b", plain, "-X", f"ssl.ca.location={trust}"]) == 0
        )
        assert f"bootstrap.servers={secured}\n" in saved.read_text()
        assert "PRIVATE KEY" not in saved.read_text()
        trust.unlink()
        shutil.copy(saved, tmp_path / "elsewhere")
        login = ("--bootstrap-server", secured, "--command-config", str(tmp_path / "elsewhere"))
        run_tool("org.apache.kafka.tools.TopicCommand", *login, "--create", "--topic", "orders")
        assert Admin(Connection.build(plain, "")).has_topic("red.orders")
