"""The console's rules for login attempts, refreshes and logouts, with a scripted provider."""

import html
import re
from dataclasses import replace

import pytest

from moldau.console.auth.single_sign_on import ATTEMPT_S, ATTEMPTS_MAX
from moldau.console.site import ConsoleOptions
from moldau.sql.service.logins import QueryLogin
from tests.support.brokers.in_process import InProcessBroker
from tests.support.cli.in_process import run_in_process
from tests.support.console.asgi_client import Answer, Web
from tests.support.security.scripted_provider import ScriptedProvider, token_broker_settings
from tests.support.security.token_issuer import HOUR_S, key_set

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    directory = tmp_path_factory.mktemp("tokens")
    with InProcessBroker(directory / "data", token_broker_settings(directory, key_set())) as started:
        yield started


@pytest.fixture
def provider():
    with ScriptedProvider() as started:
        yield started


@pytest.fixture
def web(broker, provider, monkeypatch):
    monkeypatch.setattr("moldau.console.monitoring.poller.RENEW_EVERY_S", HOUR_S)  # only requests refresh here
    with Web(
        {"here": f"127.0.0.1:{broker.port}"}, ConsoleOptions(provider=provider.client(), host="127.0.0.1")
    ) as started:
        yield started


def link_of(page):
    return html.unescape(re.search('href="([^"]+)">Continue', page.source)[1])


def begin(web, provider, then="/c/here/topics"):
    return provider.authorize(link_of(web.post("/login", {"sso": "1", "next": then})))


def finish(web, response):
    return Answer(web.client.get("/oidc/callback", params=response))


@pytest.fixture
def login(web, provider):
    assert "alice Log out" in finish(web, begin(web, provider)).text
    return web.site.sessions.logins()[0]


def test_a_callback_works_once_and_replaces_the_cookie(web, provider):
    response = begin(web, provider)
    cookies = dict(web.client.cookies)
    assert finish(web, response).url.endswith("/c/here/topics")
    assert dict(web.client.cookies) != cookies
    assert finish(web, response).status == 400


def test_a_callback_works_only_in_the_browser_that_started_the_login(web, provider):
    response = begin(web, provider)
    web.client.cookies.clear()
    assert web.client.get(link_of(finish(web, response))).status_code == 400
    begin(web, provider)
    assert finish(web, response).status == 400
    assert provider.grants == []


def test_a_login_moves_to_the_host_name_that_the_provider_knows(web):
    page = Answer(web.client.get("http://localhost:8080/c/here/topics"))
    assert link_of(page) == page.url.replace("localhost", "127.0.0.1")
    assert "Log in with single sign-on" in web.client.get(link_of(page)).text


def test_a_user_who_is_logged_in_skips_the_login_form(web, login):
    assert web.get("/login?next=/c/here/topics").url == "http://127.0.0.1:8080/c/here/topics"
    assert "alice Log out" in web.get("/login").text


def test_a_link_from_another_site_to_the_login_form_does_not_replace_the_cookie(web):
    assert "set-cookie" not in web.get("/login", **{"sec-fetch-site": "cross-site"}).headers


def test_old_attempts_are_forgotten(web, provider):
    responses = [begin(web, provider) for _ in range(ATTEMPTS_MAX + 1)]
    assert finish(web, responses[0]).status == 400
    provider.ahead_s = ATTEMPT_S
    assert "the login took too long" in finish(web, responses[1]).text


def test_an_opaque_access_token_is_explained(web, provider):
    provider.token_response = {"access_token": "ya29.opaque"}
    page = finish(web, begin(web, provider))
    assert "The broker needs a signed JSON Web Token" in page.text
    assert "ya29" not in page.source
    assert web.site.sessions.logins() == []


def test_a_provider_that_was_down_is_tried_again(web, provider):
    provider.outage_status = 503
    assert "HTTP 503" in web.post("/login", {"sso": "1"}).text
    provider.outage_status = 0
    assert "alice Log out" in finish(web, begin(web, provider)).text


def test_a_refreshed_token_reaches_pooled_connections_and_queries(web, provider, login):
    queries = QueryLogin(login.connection, login.user)
    old = web.site.sql.checked(queries).settings["sasl.password"]
    with login.brokers() as old_brokers:
        provider.ahead_s = HOUR_S / 2
        assert "alice Log out" in web.get("/topics").text
    with login.brokers() as brokers:
        assert brokers is not old_brokers
    assert web.site.sql.checked(queries).settings["sasl.password"] != old
    assert len(provider.grants) == 2


def test_a_rejected_refresh_ends_the_login(web, provider, login):
    provider.refresh_tokens.clear()
    provider.ahead_s = HOUR_S / 2
    assert "You were logged out: the identity provider responded with invalid_grant" in web.get("/topics").text
    assert login.ended.is_set()


def test_a_login_outlasts_an_outage_until_its_token_expires(web, provider, login):
    provider.outage_status = 503
    provider.ahead_s = HOUR_S / 2
    assert "alice Log out" in web.get("/topics").text
    provider.ahead_s = HOUR_S
    assert "You were logged out" in web.get("/topics").text


def test_a_move_to_another_tenant_ends_the_login(web, provider, login):
    settings = [f"-X{key}={value}" for key, value in login.connection.settings.items()]
    code, _, errors = run_in_process(["tenant", "create", "red", "-b", login.connection.bootstrap, *settings], {})
    assert code == 0, errors
    provider.access_claims = {"tenant": "red"}
    provider.ahead_s = HOUR_S / 2
    assert "You were logged out: your tenant has changed" in web.get("/topics").text


def test_a_logout_revokes_the_refresh_token_and_leads_to_the_provider(web, provider, login):
    assert link_of(web.post("/logout", {})).startswith(f"{provider.issuer}/end_session?")
    assert provider.refresh_tokens == set()
    assert login.ended.is_set()


@pytest.mark.parametrize(
    ("groups", "url_max", "has_token", "warns"),
    [
        (0, 2000, True, False),
        (80, 2000, False, False),
        (80, 0, True, False),
        (0, None, True, False),
        (80, None, True, True),
    ],
)
def test_a_long_logout_url_leaves_out_the_id_token(web, provider, caplog, groups, url_max, has_token, warns):
    web.site.options = replace(web.site.options, logout_url_max=url_max)
    provider.id_claims = {"groups": ["g" * 36] * groups}
    finish(web, begin(web, provider))
    url = link_of(web.post("/logout", {}))
    assert "client_id=moldau&post_logout_redirect_uri=" in url
    assert ("id_token_hint=" in url) == has_token
    assert ("oidc-max-logout-url=2000" in caplog.text) == warns
