"""Connect workers and stream programs with TLS and logins, as processes, on a cluster with SASL and ACLs."""

from __future__ import annotations

import hmac
import json
import os
import signal
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from confluent_kafka import Producer

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.admin.acls import acls, create_acls
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.groups.group_admin import CLASSIC, describe_group
from moldau.client.model import MemberDescription
from moldau.client.net.http_client import trusting
from moldau.core.net.http_client import HttpClient, HttpFailure, basic_authorization
from moldau.security import acl_text
from moldau.streams.runtime.queries.peers import QueryPeers, local_query_path
from moldau.streams.runtime.queries.query_key import QueryKey
from moldau.worker.rest import RestError, RestRequest, route
from moldau.worker.rest_server import RestServer
from tests.support import requirements
from tests.support.brokers.ports import free_port
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.peer import ApacheKafka
from tests.support.security.certificates import Site
from tests.support.security.sasl_listener import SaslListener, add_sasl
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

ROOT = Path(__file__).parents[3]
USERS = ("admin", "team", "stranger", "program")
RIGHTS = (
    "User:admin alter on cluster",
    "User:admin read on topic prefixed words-",
    "User:team write on topic team.lines",
    "User:team read on topic prefixed shared",
    "User:team read on group connect-team.sink",
    "User:team read on topic words-counts-changelog",
    "User:team describe on group words",
    # What docs/reference/security.md names.
    "User:program read on topic lines",
    "User:program read on group words",
    "User:program write on transactional-id prefixed words-",
    "User:program read,write,create,delete,describe-configs on topic prefixed words-",
)
PROGRAM = """
from moldau.streams import App, count

app = App("words", settings={"state.dir": "state"})
lines = app.stream("lines", value=str)
lines.group_by("value").aggregate("counts", n=count())
lines.group_by("value").aggregate("private", n=count())
"""
PROJECTION = """
from moldau.eventstore import Projection, Store
from tests.support.apps.accounts import EVENTS

store, view = Store("shared.events", EVENTS, partitions=1), Projection("view", [])
"""


class Cluster(NamedTuple):
    sasl: SaslListener
    root: Connection
    site: Site
    directory: Path
    tls: ssl.SSLContext  # shared, because loading the system's CAs costs more than a request

    def login(self, user: str) -> list[str]:
        settings = {**self.sasl.librdkafka("PLAIN", user, f"{user}-password"), "ssl.ca.location": self.site.ca}
        return [word for name, value in settings.items() for word in ("-X", f"{name}={value}")]

    def ask(self, port: int, user: str, path: str, method: str = "GET", body: Any = None) -> tuple[int, Any]:
        client = HttpClient("127.0.0.1", port, self.tls, timeout_s=60, response_max=1 << 20)
        headers = {"Authorization": basic_authorization(user, f"{user}-password")} if user else {}
        try:
            status, content, said = client.request(method, path, json.dumps(body).encode() if body else None, headers)
        except HttpFailure as error:
            return 0, str(error)
        assert (status == 401) == ("WWW-Authenticate" in said)
        return status, json.loads(content) if content and "json" in said["Content-Type"] else content.decode()

    @contextmanager
    def process(self, port: int, *words: str) -> Iterator[None]:
        with subprocess.Popen(
            [sys.executable, "-m", "moldau", *words],
            cwd=self.directory,
            env={**os.environ, "PYTHONPATH": str(ROOT), "XDG_STATE_HOME": str(self.directory)},
        ) as process:
            try:
                wait_until(lambda: process.poll() is not None or self.ask(port, "", "/health")[0] == 200)
                assert process.poll() is None
                yield
            finally:
                process.send_signal(signal.SIGTERM)


@pytest.fixture(
    scope="module", params=["moldau", pytest.param("kafka", marks=[pytest.mark.external, pytest.mark.prove])]
)
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("logins")
    settings = {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS;User:worker",
        "group.initial.rebalance.delay.ms": "0",
        "offsets.topic.num.partitions": "1",
        "transaction.state.log.num.partitions": "1",
    }
    if request.param == "kafka":
        requirements.need_peer()
    broker = (ApacheKafka if request.param == "kafka" else ThreadedBroker)(directory / "broker", settings)
    sasl = add_sasl(broker)
    users = " ".join(f'user_{name}="{name}-password"' for name in (*USERS, "worker"))
    module = "org.apache.kafka.common.security.plain.PlainLoginModule"
    broker.configs["listener.name.sasl_plaintext.plain.sasl.jaas.config"] = f"{module} required {users};"
    with broker:
        root = Connection.build(broker.bootstrap, "")
        entries = [entry for line in RIGHTS for entry in acl_text.entries(["allow", *line.split()])]
        create_acls(root, entries)
        wait_until(lambda: len(acls(root)) == len(entries))
        for topic, partitions in (("team.lines", 1), ("shared", 1), ("lines", 4)):
            make_topic(broker.bootstrap, topic, partitions)
        site = Site(directory / "site")
        yield Cluster(sasl, root, site, directory, trusting({"ssl.ca.location": site.ca}))


def test_a_connect_worker_checks_logins_and_acls(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    port = free_port()
    ask = cluster.ask
    source = {"connector.class": "FileStreamSource", "file": "absent.log"}
    sink = {"connector.class": "JdbcSink", "topics": "shared", "connection.url": "jdbc:sqlite:/absent/a.db"}
    connectors = [
        {"name": "team.source", **source, "topic": "team.lines"},
        {"name": "other.source", **source, "topic": "shared"},
        {"name": "team.sink", **sink},
        {"name": "other.sink", **sink},
    ]
    (cluster.directory / "connectors.json").write_text(json.dumps(connectors))
    (cluster.directory / "worker.properties").write_text(
        f"listeners=https://127.0.0.1:{port}\nlisteners.https.ssl.keystore.location={cluster.site.broker}\n"
        "moldau.rest.login=true\noffset.storage.partitions=1\n"
    )
    with cluster.process(port, "connect", "run", "worker.properties", "connectors.json", *cluster.login("worker")):
        wait_until(lambda: len(ask(port, "admin", "/connectors")[1]) == 4)
        assert [ask(port, user, "/connectors")[0] for user in ("", "nobody")] == [401, 401]
        assert ask(port, "stranger", "/connectors") == (200, [])
        assert list(ask(port, "team", "/connectors?expand=status")[1]) == ["team.source", "team.sink"]
        for part in ("", "/config", "/status", "/tasks", "/tasks/0/status", "/offsets"):
            assert ask(port, "team", f"/connectors/other.sink{part}")[1]["message"] == "Connector other.sink not found"

        task = "/connectors/team.sink/tasks/0/status"
        wait_until(lambda: "/absent/a.db" in ask(port, "admin", task)[1].get("trace", ""))
        assert "the message needs DESCRIBE_CONFIGS" in ask(port, "team", task)[1]["trace"]
        assert ask(port, "team", "/connectors/team.sink/config")[1] == {**connectors[2], "connection.url": "[hidden]"}
        assert list(ask(port, "team", "/activity")[1]) == ["team.source", "team.sink"]
        assert "/absent" not in str(ask(port, "team", "/activity"))
        assert "team" not in ask(port, "", "/metrics")[1]
        assert 'connector="team.sink"' in ask(port, "admin", "/metrics")[1]

        one = "/connectors/team.source"
        for method, path in (
            *(("POST", each) for each in ("/connectors", f"{one}/restart", f"{one}/repair", f"{one}/tasks/0/restart")),
            *(("PUT", f"{one}/{each}") for each in ("config", "pause", "resume", "stop", "topics/reset")),
            ("PATCH", f"{one}/config"),
            ("PATCH", f"{one}/offsets"),
            ("POST", f"{one}/config/compare"),
            ("POST", f"{one}/snapshots"),
            ("DELETE", one),
            ("DELETE", f"{one}/offsets"),
            ("GET", f"{one}/offsets"),
            ("GET", f"{one}/snapshots"),
            ("PUT", "/admin/loggers/root"),
            ("GET", "/connector-plugins/this:Zen/config"),
            ("PUT", "/connector-plugins/JdbcSink/config/validate"),
        ):
            status, said = ask(port, "team", path, method)
            assert (status, "on the cluster" in said["message"]) == (403, True), path
        assert ask(port, "admin", f"{one}/pause", "PUT")[0] == 202

        file = cluster.directory / "cluster.json"
        file.write_text(json.dumps({"connectors": {"other.source": {**source, "topic": "lines"}}}))
        apply = ["-f", str(file), "--connect", f"https://127.0.0.1:{port}"]
        assert run(["apply", "--yes", *apply, *cluster.login("worker")]) == Exit.OK
        assert "topic = lines (was shared)" in capsys.readouterr().out
        assert run(["diff", *apply, *cluster.login("admin")]) == Exit.OK


def test_the_processes_of_a_stream_program_check_logins_and_acls(cluster: Cluster) -> None:
    (cluster.directory / "words.py").write_text(PROGRAM)
    words = [f"w{number}" for number in range(20)]
    producer = Producer(dict(cluster.root.settings))
    for word in words:
        producer.produce("lines", word)
    assert producer.flush(30) == 0
    ports = (free_port(), free_port())
    ask = cluster.ask
    secure = ["--certificate", cluster.site.broker, "--login", *cluster.login("program")]
    one, two = (
        cluster.process(port, "streams", "run", "words:app", "--http", f"127.0.0.1:{port}", *secure) for port in ports
    )

    def is_shared() -> bool:
        members = describe_group(cluster.root, "words", CLASSIC).members
        return len(members) == 2 and all(member.assignment for member in members)

    def has_all(port: int) -> bool:
        status, said = ask(port, "team", "/tables/counts")
        return status == 200 and sorted(row["value"] for row in said["rows"]) == sorted(words)

    with one, two:
        wait_until(is_shared)
        wait_until(lambda: all(map(has_all, ports)))
        port = ports[0]
        assert ask(port, "team", "/tables/counts/w3") == (200, {"value": "w3", "n": 1})
        assert [ask(port, user, "/tables/private")[0] for user in ("", "team", "admin")] == [401, 403, 200]
        assert "READ on topic words-counts-changelog" in ask(port, "stranger", "/tables/counts/w3")[1]["message"]
        assert ask(port, "team", "/tables/none")[1]["message"] == "unknown table none; tables: counts"
        assert [ask(port, user, "/")[0] for user in ("", "stranger", "team")] == [401, 403, 200]
        assert [ask(port, user, "/shares/private?first=5")[0] for user in ("", "team")] == [403, 403]
        assert "lines" not in ask(port, "", "/metrics")[1]
        assert ask(port, "stranger", "/status")[0] == 403
        assert ask(port, "program", "/status")[1]["steps"][0]["topic"] == "lines"
        status, report = ask(port, "team", "/status")
        assert (status, report["steps"][0]["text"], "lines" in str(report)) == (200, "read [hidden]", False)
    assert Admin(cluster.root).has_topic("words-query-key")


@pytest.mark.parametrize("cluster", ["moldau"], indirect=True)  # the event store needs Moldau brokers
def test_the_status_of_a_projection_needs_an_authorized_login(cluster: Cluster) -> None:
    port = free_port()
    ask = cluster.ask
    (cluster.directory / "views.py").write_text(PROJECTION)
    command = ["eventstore", "project", "views:view", "views:store", "--database", "sqlite:///view.db"]
    secure = ["--http", f"127.0.0.1:{port}", "--certificate", cluster.site.broker, "--login"]
    with cluster.process(port, *command, *secure, *cluster.login("worker")):
        assert [ask(port, user, "/status")[0] for user in ("", "stranger", "team")] == [401, 403, 200]
        assert "shared" not in str([ask(port, "stranger", "/status"), ask(port, "", "/metrics")])


def test_a_forwarded_query_is_valid_only_where_it_was_sent(cluster: Cluster) -> None:
    key = bytes(range(32))  # as stored by the first process
    make_topic(cluster.root.bootstrap, "signed-query-key", 1)
    producer = Producer(dict(cluster.root.settings))
    for value in (key, bytes(32)):
        producer.produce("signed-query-key", value)
    assert producer.flush(30) == 0
    seen: list[RestRequest] = []
    other = RestServer("127.0.0.1", 0, [route("GET", "/shares/{name}", lambda request: seen.append(request))])
    other.start()
    members = [MemberDescription("b", f"moldau@{other.address}", "/127.0.0.1", None, (("t", 0),))]

    def peers(own: str, app: str = "signed") -> QueryPeers:
        return QueryPeers(lambda: members, lambda: own, QueryKey(cluster.root, app))

    with pytest.raises(RestError, match="failed"):
        peers("a").shares("t", [0], local_query_path("a table", {"key": "ü&x"}))
    other.close()
    (request,) = seen
    assert (
        request.headers["Moldau-Query-Signature"] == hmac.digest(key, f"b\n{request.target}".encode(), "sha256").hex()
    )
    assert "Authorization" not in request.headers
    peers("b").require_peer(request)
    for receiver, sent in (
        (peers("a"), request),
        (peers("b", "another-app"), request),
        (peers("b"), request._replace(target="/shares/private")),
    ):
        with pytest.raises(RestError, match="only the program's own processes"):
            receiver.require_peer(sent)
