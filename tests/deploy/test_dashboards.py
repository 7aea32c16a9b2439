"""The dashboards: every expression gives a value in a real Prometheus that scrapes three brokers under load."""

from __future__ import annotations

import json
import math
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.support import requirements
from tests.support.brokers.cluster import Cluster
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import clean_environment
from tests.support.deploy import prometheus
from tests.support.deploy.deploy_files import DEPLOY, ROOT
from tests.support.deploy.prometheus import Prometheus
from tests.support.mirrors import start_mirror
from tests.support.security.certificates import Site
from tests.support.tenants import tenant_process
from tests.support.waiting import wait_until
from tests.support.wire.simple_requests import new_topic
from tests.support.workloads.tiered_topic import tiered_settings

BOARDS = {path.name: json.loads(path.read_text()) for path in (DEPLOY / "grafana" / "dashboards").glob("*.json")}
EXPRESSIONS = [
    (f"{name}: {panel['title']}", target["expr"])
    for name, board in sorted(BOARDS.items())
    for panel in board["panels"]
    for target in panel["targets"]
]
TENANTS_BOARD = "moldau-tenants.json"  # needs a cluster with logins
TOPICS = {"orders": 3, "alone": 1, "views": 3}  # replicas of their three partitions
COMMITTED = 5
PROGRAM = """
import msgspec
from moldau.streams import App, count

class View(msgspec.Struct):
    page: str

app = App("page-views")
app.stream("views", value=View).group_by("page").aggregate("pages", n=count())
"""


@pytest.mark.parametrize("name", sorted(BOARDS))
def test_each_dashboard_has_unique_panels_and_declares_its_variables(name: str) -> None:
    board = BOARDS[name]
    assert board["uid"] == name.removesuffix(".json")
    assert len({panel["id"] for panel in board["panels"]}) == len(board["panels"])
    taken = set()
    for panel in board["panels"]:
        place = panel["gridPos"]
        area = {
            (x, y)
            for x in range(place["x"], place["x"] + place["w"])
            for y in range(place["y"], place["y"] + place["h"])
        }
        assert not area & taken, panel["title"]
        assert place["x"] + place["w"] <= 24
        taken |= area
    used = set(re.findall(r"\$(\w+)", json.dumps([panel["targets"] for panel in board["panels"]])))
    assert used - {"__rate_interval", "1"} == {each["name"] for each in board["templating"]["list"]}


class Load:
    """Records written and read the whole time."""

    def __init__(self, bootstrap: str) -> None:
        self._producer = Producer({"bootstrap.servers": bootstrap, "client.id": "busy"})
        self._consumer = Consumer(
            {"bootstrap.servers": bootstrap, "group.id": "quick", "auto.offset.reset": "earliest", "client.id": "busy"}
        )
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def _run(self) -> None:
        self._consumer.subscribe(["orders"])
        number = 0
        while not self._stop.wait(0.02):
            for topic in TOPICS:
                self._producer.produce(topic, json.dumps({"page": f"/{number % 7}"}), partition=number % 3)
            number += 1
            self._producer.poll(0)
            if self._consumer.consume(100, 0.01):
                self._consumer.commit(asynchronous=True)
        self._producer.flush(30)
        self._consumer.close()

    def __enter__(self) -> None:
        self._thread.start()

    def __exit__(self, *_error: object) -> None:
        self._stop.set()
        self._thread.join(60)


@contextmanager
def command(directory: Path, *arguments: str) -> Iterator[None]:
    """A process of `moldau` that runs on."""
    with (directory / f"{arguments[0]}.log").open("wb") as log:
        process = subprocess.Popen(
            [sys.executable, "-m", "moldau", *arguments],
            cwd=directory,
            stdout=log,
            stderr=log,
            env={**clean_environment(), "PYTHONPATH": str(ROOT)},  # for the tests' own connector
        )
    try:
        yield
    finally:
        process.terminate()
        process.wait(60)


def make_topics(bootstrap: str) -> None:
    admin = AdminClient({"bootstrap.servers": bootstrap})
    configs = {"alone": {"remote.storage.enable": "true"}}
    made = admin.create_topics(
        [NewTopic(name, 3, count, config=configs.get(name, {})) for name, count in TOPICS.items()]
    )
    for each in made.values():
        each.result(60)
    (refused,) = admin.delete_topics(["nothing"]).values()
    assert refused.exception(60) is not None  # an error to count
    slow = Consumer({"bootstrap.servers": bootstrap, "group.id": "slow"})
    slow.commit(offsets=[TopicPartition("alone", index, COMMITTED) for index in range(3)], asynchronous=False)
    slow.close()


@pytest.fixture(scope="module")
def monitored(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Prometheus]:
    requirements.need("prometheus")
    directory = tmp_path_factory.mktemp("monitored")
    site = Site(directory / "site")
    cluster = Cluster(directory, {"offsets.topic.num.partitions": "3", **tiered_settings(directory / "archive")})
    brokers = []
    for node in cluster.nodes.values():
        brokers.append(f"127.0.0.1:{free_port()}")
        node.configs |= {
            "moldau.metrics.listener": brokers[-1],
            **site.keys(),
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURE:SSL",
        }
        node.more_listeners.append(f"SECURE://127.0.0.1:{free_port()}")
    connect = free_port()
    streams = free_port()
    (directory / "lines").write_text("not json\n" * 5)
    source = {"name": "lines", "connector.class": "FileStreamSource", "file": str(directory / "lines")}
    (directory / "lines.json").write_text(json.dumps({**source, "topic": "lines", "parser": "json"}))
    sink = {
        "name": "copy",
        "connector.class": "tests.support.apps.connectors:JsonLines",
        "file": str(directory / "copy"),
        "topics": "orders",
    }
    (directory / "copy.json").write_text(json.dumps(sink))
    (directory / "worker.properties").write_text(f"listeners=http://127.0.0.1:{connect}\n")
    (directory / "pages.py").write_text(PROGRAM)
    with ExitStack() as stack:
        stack.enter_context(cluster)
        at = ("-b", cluster.bootstrap)
        make_topics(cluster.bootstrap)
        source = stack.enter_context(InProcessBroker(directory / "source"))
        with source.connect() as wire:
            new_topic(wire)
        start_mirror(cluster.bootstrap, f"127.0.0.1:{source.port}", {"sync.interval.ms": "5000"})
        quota = [
            sys.executable,
            "-m",
            "moldau",
            "quota",
            "set",
            "--client-id",
            "busy",
            "producer_byte_rate=10000000",
            *at,
        ]
        subprocess.run(quota, check=True, timeout=60, env=clean_environment())
        stack.enter_context(Load(cluster.bootstrap))
        files = ("worker.properties", "lines.json", "copy.json")
        stack.enter_context(command(directory, "connect", "run", *files, *at))
        stack.enter_context(command(directory, "streams", "run", "pages:app", "--http", f"127.0.0.1:{streams}", *at))
        targets = {"moldau": brokers, "moldau-workers": [f"127.0.0.1:{connect}", f"127.0.0.1:{streams}"]}
        yield stack.enter_context(prometheus.running(directory, targets))


@pytest.mark.external
def test_every_expression_gives_a_value(monitored: Prometheus) -> None:
    expressions = [each for each in EXPRESSIONS if not each[0].startswith(TENANTS_BOARD)]
    assert len(expressions) > 60
    require_values(monitored, expressions)


@pytest.mark.external
def test_every_expression_about_tenants_gives_a_value(tmp_path: Path) -> None:
    listener = f"127.0.0.1:{free_port()}"
    with tenant_process(tmp_path / "broker", {"moldau.metrics.listener": listener}, names=()) as site:
        site.add_tenant("red", {"max.partitions": "10"})
        with (
            site.wire("red/admin"),
            prometheus.running(tmp_path, {"moldau": [listener], "moldau-workers": []}) as monitored,
        ):
            require_values(monitored, [each for each in EXPRESSIONS if each[0].startswith(TENANTS_BOARD)])


def require_values(monitored: Prometheus, expressions: list[tuple[str, str]]) -> None:
    left = dict.fromkeys(expressions)
    assert left

    def all_have_values() -> bool:
        for each in list(left):
            expression = re.sub(r"\$(topic|group|instance|connector|tenant)\b", ".*", each[1])
            found = monitored.query(expression.replace("$__rate_interval", "10s"))
            if any(math.isfinite(float(sample["value"][1])) for sample in found):
                del left[each]
        return not left

    wait_until(all_have_values, "every panel shows something", state=lambda: list(left), timeout_s=200)


@pytest.mark.external
def test_no_groups_lag_is_missing(monitored: Prometheus) -> None:
    """Each partition of `alone` has one replica, on another broker."""
    leaders = 'count by (instance) (kafka_topic_partition_leader{topic="alone"})'
    wait_until(lambda: len(monitored.query(leaders)) == 3, "three brokers lead")
    wanted = '{consumergroup="slow",topic="alone"}'

    def lags() -> dict[str, Any]:
        found = monitored.query(f"kafka_consumergroup_lag{wanted} and moldau_consumergroup_lag_seconds{wanted} > 0")
        return {each["metric"]["partition"]: float(each["value"][1]) for each in found}

    wait_until(lambda: set(lags()) == {"0", "1", "2"}, "the lag of all partitions is there, in records and seconds")
    ends = monitored.query('sum(kafka_topic_partition_current_offset{topic="alone"})')
    assert 0 < sum(lags().values()) <= float(ends[0]["value"][1]) + 10_000
    firing = {each["metric"]["alertname"] for each in monitored.query('ALERTS{alertstate="firing"}')}
    assert firing <= {"MoldauCertificateEnds"}, "only the test's certificate ends within two days"
