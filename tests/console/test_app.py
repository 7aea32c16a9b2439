"""Who gets which page: sessions, logins, forms, other sites, and errors in words."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.client.config import Connection
from moldau.console.site import ConsoleOptions
from moldau.core.base.errors import KafkaError
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from moldau.core.config.oauth_config import JWKS_URL_KEY
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import refusing_port
from tests.support.console.asgi_client import Web
from tests.support.security.token_issuer import AUDIENCE, claims, key_set, token


def test_the_start_leads_to_the_first_page(web: Web) -> None:
    page = web.client.get("/")
    assert (page.status_code, page.url.path) == (200, "/c/here/map")
    assert "default-src 'none'" in page.headers["content-security-policy"]
    assert web.client.get("/static/console.css").headers["cache-control"] == "private, max-age=86400"


def test_unknown_pages_and_clusters_are_not_found(web: Web) -> None:
    assert web.client.get("/nowhere").status_code == 404
    other = web.client.get("/c/%3Cb%3E/topics")
    assert other.status_code == 404
    assert "<b>" not in other.text


def test_a_write_needs_a_form_of_this_session(web: Web) -> None:
    assert web.post("/topics", {"name": "stolen"}, csrf="x").status == 403
    assert "stolen" not in web.get("/topics").text
    assert web.client.post("/c/here/topics", content=b"\xff=%").status_code == 400
    assert web.client.post("/c/here/topics", content=b"a=" + b"b" * (5 << 20)).status_code == 413


def test_other_sites_and_names_are_refused(web: Web) -> None:
    csrf = web.csrf()
    assert web.get("/topics", host="evil.example").status == 403
    assert web.post("/topics", {"name": "x"}, csrf=csrf, origin="http://evil.example").status == 403


def test_a_cross_site_link_is_reloaded_as_a_same_site_request(web: Web) -> None:
    assert 'http-equiv="refresh"' in web.get("/topics", **{"sec-fetch-site": "cross-site"}).source
    web.get("/topics")
    assert "Topics" in web.get("/topics", **{"sec-fetch-site": "cross-site"}).text


def test_an_unreachable_cluster_gives_503() -> None:
    with refusing_port() as port, Web({"away": f"127.0.0.1:{port}"}) as web:
        page = web.get("/topics")
    assert page.status == 503
    assert "no broker answers" in page.text


def test_links_and_cookies_follow_the_path_of_a_proxy(broker: InProcessBroker) -> None:
    address = f"127.0.0.1:{broker.port}"
    with Web({"here": address}, ConsoleOptions(root="/kafka", public="example.com", secure=True)) as web:
        kept = web.client.get("/kafka/c/here/topics")
        taken_off = web.client.get("/c/here/topics", headers={"host": "example.com"})
        for page in (kept, taken_off):
            assert page.status_code == 200
            assert 'href="/kafka/static/console.css' in page.text
            assert 'hx-get="/kafka/c/here/topics"' in page.text
        assert "Secure" in kept.headers["set-cookie"]
        assert "Path=/kafka" in kept.headers["set-cookie"]


def test_without_logins_only_this_machine_gets_in(broker: InProcessBroker) -> None:
    with Web({"here": f"127.0.0.1:{broker.port}"}, ConsoleOptions(login_always=True)) as web:
        assert web.get("/topics").status == 403


SASL = {
    "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512",
    "authorizer.class.name": STANDARD_AUTHORIZER,
    "super.users": "User:alice",
    "listener.name.sasl_plaintext.plain.sasl.jaas.config": (
        "org.apache.kafka.common.security.plain.PlainLoginModule required "
        'user_alice="secret" user_bob="other" username="alice" password="secret";'
    ),
    "connection.failed.authentication.delay.ms": "10",
}


@pytest.fixture(scope="module")
def closed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessBroker]:
    with InProcessBroker(tmp_path_factory.mktemp("closed"), SASL) as started:
        yield started


def log_in(web: Web, user: str, password: str, then: str = "") -> str:
    page = web.client.get("/c/here/login").text
    csrf = page.partition('name="csrf" value="')[2].partition('"')[0]
    form = {"csrf": csrf, "user": user, "password": password, "next": then}
    answer = web.client.post("/c/here/login", data=form)
    return f"{answer.status_code} {answer.url.path} {answer.text}"


def test_a_visitor_must_log_in_as_a_user_of_the_cluster(closed: InProcessBroker) -> None:
    given = Connection.build(f"127.0.0.1:{closed.port}", "", "", {"sasl.username": "alice", "sasl.password": "secret"})
    with Web({"here": given}) as web:
        asked = web.get("/topics?q=x")
        assert "Log in to here" in asked.text  # the profile's own password lets nobody in
        assert 'value="/c/here/topics?q=x"' in asked.source
        refused = log_in(web, "alice", "wrong")
        assert refused.startswith("401")
        assert "Not logged in" in refused
        cookie = web.client.cookies["moldau-console-8080"]
        entered = log_in(web, "alice", "secret", "/c/here/topics?q=x")
        assert entered.startswith("200 /c/here/topics")
        assert "alice" in entered
        assert web.client.cookies["moldau-console-8080"] != cookie
        assert log_in(web, "bob", "other", "//evil.example/c/").startswith("200 /c/here/map")
        web.client.post("/c/here/logout", data={"csrf": web.csrf()})
        part = web.client.get("/c/here/topics?q=x", headers={"hx-request": "true", "x-refresh": "1"})
        assert part.headers["hx-redirect"] == "/c/here/login?next=%2Fc%2Fhere%2Ftopics%3Fq%3Dx"
        assert "Log in to here" in web.get("/topics").text


def test_a_login_that_the_broker_revokes_ends_the_session(closed: InProcessBroker) -> None:
    with Web({"here": f"127.0.0.1:{closed.port}"}) as web:
        log_in(web, "alice", "secret")
        (login,) = web.site.sessions.logins()

        def refused(_: object) -> None:
            raise KafkaError(58, "no more")  # type: ignore[arg-type]

        login.cached_with_brokers = refused  # type: ignore[method-assign,assignment]
        login.cached_with_brokers = lambda *_: refused(None)  # type: ignore[method-assign,assignment]
        assert "Log in to here" in web.get("/topics").text
        assert login.ended.is_set()


@pytest.mark.slow
def test_pages_offer_only_what_the_user_is_allowed_to_do(closed: InProcessBroker) -> None:
    with Web({"here": f"127.0.0.1:{closed.port}"}) as web:
        log_in(web, "alice", "secret")
        web.post("/topics", {"name": "hers"})
        assert 'href="/c/here/users"' in web.get("/overview").source
    with Web({"here": f"127.0.0.1:{closed.port}"}) as web:
        log_in(web, "bob", "other")
        page = web.get("/overview")
        assert 'href="/c/here/users"' not in page.source
        assert "There are no topics that you may see." in web.get("/topics").text
        refused = web.get("/users")
        assert (refused.status, "it needs an ACL" in refused.text, "Log out" in refused.text) == (403, True, True)
        assert web.post("/topics", {"name": "his"}).status == 403


@pytest.mark.slow
def test_an_access_token_logs_in(tmp_path: Path) -> None:
    (tmp_path / "keys.json").write_bytes(key_set())
    settings = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "sasl.oauthbearer.expected.audience": AUDIENCE,
        "connection.failed.authentication.delay.ms": "10",
        JWKS_URL_KEY: (tmp_path / "keys.json").as_uri(),
    }
    with InProcessBroker(tmp_path / "data", settings) as broker, Web({"here": f"127.0.0.1:{broker.port}"}) as web:
        for given, status in (("no.to.ken", 401), (token(claims(int(time.time()))), 200)):
            csrf = web.client.get("/c/here/login").text.partition('name="csrf" value="')[2].partition('"')[0]
            answer = web.client.post("/c/here/login", data={"csrf": csrf, "token": given})
            assert answer.status_code == status
        assert "alice Log out" in web.get("/topics").text
        assert "Topic by-token was created" in web.post("/topics", {"name": "by-token"}).text
