"""`moldau login` and `moldau logout`, and the commands that use the login."""

import pytest

from tests.support.brokers.in_process import InProcessBroker
from tests.support.cli.in_process import run_in_process
from tests.support.security.scripted_provider import CLIENT_ID, ScriptedProvider, token_broker_settings
from tests.support.security.token_issuer import key_set

pytestmark = pytest.mark.slow


@pytest.fixture
def provider():
    with ScriptedProvider() as started:
        yield started


@pytest.fixture
def login(provider, tmp_path):
    with InProcessBroker(tmp_path / "data", token_broker_settings(tmp_path, key_set())) as broker:
        yield f"login --issuer {provider.issuer} --client-id {CLIENT_ID} -b 127.0.0.1:{broker.port}"


@pytest.fixture
def moldau(tmp_path, monkeypatch):
    def run(line, *, fails=False):
        code, out, err = run_in_process(line.split(), {"XDG_CONFIG_HOME": str(tmp_path)})
        assert bool(code) == fails, err
        return out + err

    monkeypatch.chdir(tmp_path)
    return run


def test_commands_use_a_login_until_the_logout(moldau, login, provider, tmp_path):
    assert "confirm the code ABCD" in moldau(login)
    moldau("topic create orders")
    moldau("logout")
    assert provider.refresh_tokens == set()
    assert "you have logged out" in moldau("topic list", fails=True)
    assert "as alice; saved as profile sso" in moldau("login")
    assert moldau("topic list --output name") == "orders\n"
    moldau("profile delete sso --yes")
    assert provider.refresh_tokens == set()
    assert [path for path in (tmp_path / "moldau/logins").iterdir() if path.read_text()] == []


def test_a_logout_deletes_the_tokens_while_the_provider_is_down(moldau, login, provider):
    moldau(login)
    provider.outage_status = 503
    assert "deleted, but not revoked" in moldau("logout")
    assert "you have logged out" in moldau("topic list", fails=True)


def test_a_token_that_the_broker_rejects_is_not_saved(moldau, login, provider, tmp_path):
    provider.access_claims = {"aud": "mail"}
    assert "its audience is 'mail'" in moldau(login, fails=True)
    assert not (tmp_path / "moldau").exists()


def test_a_login_does_not_overwrite_another_profile(moldau, login):
    moldau(f"profile create sso -b {login.split()[-1]}")
    assert "--save-as" in moldau(login, fails=True)
    moldau(f"{login} --save-as mine")
    assert moldau("profile prompt") == "mine\n"


def test_the_first_login_needs_a_provider(moldau):
    assert "give --issuer and --client-id" in moldau("login", fails=True)
    assert "needs both --issuer and --client-id" in moldau("login --client-id moldau", fails=True)
    assert "no profile" in moldau("logout", fails=True)
