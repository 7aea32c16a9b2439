"""Who gets to see the user's password besides the broker."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from moldau.client.admin.metadata import ClusterState
from moldau.client.connect_rest import ConnectorStatus
from moldau.client.model import TopicDescription
from moldau.client.net.credentials import credentials
from moldau.console.errors import PageError
from moldau.console.services import registry, visible_connectors
from moldau.security.acl import AclOperation
from moldau.serialization.registry_client import RegistryRejected, RegistryUnreachable, registry_client
from moldau.worker.certificate import ReloadingCertificate
from moldau.worker.rest import RestResponse, route
from moldau.worker.rest_server import RestServer
from tests.support.console.asgi_client import Web
from tests.support.security.certificates import Site

LOGIN = {"sasl.username": "alice", "sasl.password": "secret", "sasl.mechanism": "SCRAM-SHA-512"}
TOKEN = {"sasl.mechanism": "OAUTHBEARER", "sasl.password": "abc"}


@pytest.mark.parametrize(
    ("url", "settings", "given"),
    [
        ("https://registry:8081", LOGIN, {"user": "alice", "password": "secret"}),
        ("http://127.0.0.1:8081", LOGIN, {"user": "alice", "password": "secret"}),
        ("localhost:8081", TOKEN, {"token": "abc"}),
        ("http://registry:8081", LOGIN, {}),
        ("https://bob:own@registry", LOGIN, {}),
        ("https://registry", {}, {}),
    ],
)
def test_credentials_stay_where_nobody_else_can_read_them(
    url: str, settings: dict[str, str], given: dict[str, str]
) -> None:
    assert credentials(url, settings) == given


def test_the_clusters_authority_is_trusted_for_the_registry(tmp_path: Path) -> None:
    site = Site(tmp_path)
    routes = [route("GET", "/subjects", lambda _: ["orders-value"])]
    listener = RestServer("127.0.0.1", 0, routes, tls=ReloadingCertificate(site.broker).context)
    listener.start()
    url = f"https://{listener.address}"
    with registry_client(url, {"ssl.ca.location": site.ca}) as client:
        assert client.subjects() == ["orders-value"]
    with registry_client(url, {}) as client, pytest.raises(RegistryUnreachable, match="the CA certificate to trust"):
        client.subjects()
    listener.close()


def test_a_registry_that_demands_a_login_raises_the_matching_error() -> None:
    """Its own words ask for a login that the user has given."""
    refusal = RestResponse(b'{"error_code": 401, "message": "login"}', 401)
    listener = RestServer("127.0.0.2", 0, [route("GET", "/subjects", lambda _: refusal)])
    listener.start()
    for settings, raised in ((LOGIN, PageError), ({}, RegistryRejected)):
        login = SimpleNamespace(connection=SimpleNamespace(settings=settings))
        context: Any = SimpleNamespace(registry=f"http://{listener.address}", login=login)
        with pytest.raises(raised, match="login"), registry(context) as client:
            client.subjects()
    listener.close()


@pytest.mark.parametrize(
    ("path", "step"),
    [("/connectors", "--connect http"), ("/schemas", "--registry http"), ("/acls", "authorizer.class.name=")],
)
def test_a_page_for_a_missing_service_says_how_to_enable_it(web: Web, path: str, step: str) -> None:
    page = web.get(path)
    assert (page.status, step in page.text) == (200, True)


def test_a_team_sees_only_the_connectors_of_its_topics() -> None:
    configs = {
        "own": {"topic": "a"},
        "mixed": {"topics": "a, b"},
        "other": {"topic": "b"},
        "any": {"topics.regex": "."},
    }
    every = [
        ConnectorStatus(name, kind="sink", state="RUNNING", worker="", tasks=(), config=config)
        for name, config in configs.items()
    ]
    topics = (TopicDescription("a", id="", internal=False, partitions=()),)
    team, admin = (
        ClusterState(id="", controller=0, brokers=(), topics=topics, operations=bits)
        for bits in (0, 1 << AclOperation.DESCRIBE)
    )
    assert [each.name for each in visible_connectors(every, team)] == ["own"]
    assert visible_connectors(every, admin) == every


def test_reading_a_topic_does_not_show_the_connectors_of_other_teams() -> None:
    every = [
        ConnectorStatus(
            name="blue.source", kind="source", state="RUNNING", worker="", tasks=(), config={"topic": "public"}
        ),
        *(
            ConnectorStatus(name, kind="sink", state="RUNNING", worker="", tasks=(), config={"topics": "public"})
            for name in ("blue.sink", "red.sink")
        ),
    ]
    red = ClusterState(
        id="",
        controller=0,
        brokers=(),
        topics=(TopicDescription("public", id="", internal=False, partitions=(), operations=1 << AclOperation.READ),),
        operations=0,
    )
    assert [each.name for each in visible_connectors(every, red, {"connect-red.sink"})] == ["red.sink"]
