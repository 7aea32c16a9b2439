"""`apply` and `up` notice a declared password that has changed."""

import tomllib

import pytest

from moldau.cli.common.platform_file import parse_platform
from moldau.cli.main import run
from moldau.cli.platform import up as up_command
from moldau.cli.platform.resources import apply_resources
from moldau.client.admin.tenants import suspend_tenant
from moldau.client.config import Connection
from moldau.core.config.sasl_config import END_WITH_CREDENTIAL
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from tests.support.brokers.in_process import InProcessBroker
from tests.support.tenants import PASSWORD, ROOT, tenant_broker

pytestmark = pytest.mark.slow
STILL_VALID = "user ann: the declared password has changed, but the old password is still valid"


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SECRET", "leaked")


def declared(*users):
    table = 'password = {env = "SECRET"}\nmechanisms = ["SCRAM-SHA-256", "SCRAM-SHA-512"]'
    return "".join(f'[users."{user}"]\n{table}\n' for user in users)


def up(connection, text):
    file = parse_platform("platform.toml", tomllib.loads(f"[broker]\n{text}"), (), {})
    return "\n".join(apply_resources(connection, file.resources, (), new_passwords=file.config.new_passwords))


@pytest.mark.parametrize("operator", [ROOT, "red/admin"])
def test_apply_warns_until_the_password_is_replaced(operator, tmp_path, monkeypatch, capsys):
    def apply(*flags):
        assert run(["apply", "-f", "users.toml", "-y", "--command-config", login, *flags]) == 0
        return "".join(capsys.readouterr())

    (tmp_path / "users.toml").write_text(declared("ann"))
    with tenant_broker(tmp_path / "data", names=["red"]) as site:
        login = site.properties(operator, tmp_path / "login")
        assert "password" not in apply() + apply()
        monkeypatch.setenv("SECRET", "renewed")
        printed = apply()
        assert printed.count(STILL_VALID) == 1
        assert "renewed" not in printed
        assert "warning" not in apply("--new-passwords")
        assert "password" not in apply()


def test_up_warns_without_getting_its_address_blocked(tmp_path, monkeypatch):
    users = declared("ann", "bob", "eve")
    with tenant_broker(tmp_path / "data", {"moldau.sasl.max.failures.per.ip": "2"}, names=()) as site:
        up(site.root, users)
        monkeypatch.setenv("SECRET", "renewed")
        printed = up(site.root, users)
        assert STILL_VALID in printed
        assert "bob, eve is kept without a check" in printed
        up(site.root, f"{users}[up]\nnew.passwords = true")
        assert up(site.root, users) == ""


@pytest.mark.parametrize(("operator", "prefix"), [(ROOT, ""), ("red/admin", "red/")])
def test_only_a_password_that_differs_is_set_again(operator, prefix, tmp_path, monkeypatch):
    monkeypatch.setenv("SECRET", PASSWORD)
    text = declared("ann") + "[up]\nnew.passwords = true"
    with tenant_broker(tmp_path / "data", {END_WITH_CREDENTIAL: "true"}, ["red"]) as site:
        up(site.connection(operator), text)
        with site.wire(f"{prefix}ann") as session:
            up(site.connection(operator), text)
            assert session.call(MetadataRequest(topics=[]), MetadataResponse, 12).brokers
            monkeypatch.setenv("SECRET", "renewed")
            up(site.connection(operator), text)
            assert session.closed_by_broker()


def test_a_password_that_cannot_be_checked_is_not_called_changed(tmp_path, monkeypatch):
    users = declared("red/ann") + '[users.bob]\npassword = {generate = "bob"}'
    with tenant_broker(tmp_path / "data", names=["red"]) as site:
        up(site.root, users)
        suspend_tenant(site.root, "red")
        (tmp_path / "bob").unlink()
        printed = up(site.root, users)
        assert "suspended" in printed
        assert "generated password is missing" in printed
        assert "warning" not in printed
        assert not (tmp_path / "bob").exists()
        monkeypatch.delenv("SECRET")
        assert "SECRET is not set" in up(site.root, users)


def test_a_listener_without_logins_gets_a_note(tmp_path):
    with InProcessBroker(tmp_path / "data") as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        up(connection, declared("ann"))
        assert "does not use SASL" in up(connection, declared("ann"))


def test_the_flag_of_up_overrides_the_file(tmp_path, monkeypatch):
    (tmp_path / "platform.toml").write_text("[broker]\n[up]\nnew.passwords = false")
    chosen = []
    monkeypatch.setattr(up_command, "_run", lambda _, read, *__: chosen.append(read().config.new_passwords))
    run(["up"])
    run(["up", "--new-passwords"])
    assert chosen == [False, True]
