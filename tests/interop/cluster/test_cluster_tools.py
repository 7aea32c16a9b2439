"""Apache Kafka's admin tools on three nodes of Moldau print what they print on three of its own."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from pathlib import Path
from typing import NamedTuple

import pytest
from confluent_kafka import Producer

from tests.conformance.clusters import kafka_nodes, moldau_nodes
from tests.support import requirements
from tests.support.brokers.cluster import Nodes
from tests.support.brokers.process import BrokerProcess
from tests.support.peer import ApacheKafka, run_source

# Later sets differ from Kafka's defaults on purpose. tests/conformance compares the responses behind this output.
pytestmark = [pytest.mark.prove, pytest.mark.timeout(600), pytest.mark.old_defaults]

TOOLS = {
    "topics": "org.apache.kafka.tools.TopicCommand",
    "reassign": "org.apache.kafka.tools.reassign.ReassignPartitionsCommand",
    "elect": "org.apache.kafka.tools.LeaderElectionCommand",
    "quorum": "org.apache.kafka.tools.MetadataQuorumCommand",
    "features": "org.apache.kafka.tools.FeatureCommand",
    "cluster": "org.apache.kafka.tools.ClusterTool",
    "configs": "kafka.admin.ConfigCommand",
    "logdirs": "org.apache.kafka.tools.LogDirsCommand",
    "offsets": "org.apache.kafka.tools.GetOffsetShell",
}
RECORDS, RECORD = 3_000, b"x" * 1_000  # more than one fetch of a follower copies

# One command a line, behind ~ what its output has to contain before the next one. BROKERS, CONTROLLERS: where to ask;
# MOVES, HEAVY, NODE2: files; DIRECTORY2: the id of node 2's directory.
ALL_RUN = r"""
features BROKERS upgrade --feature eligible.leader.replicas.version=1
topics BROKERS --create --topic orders --replica-assignment 1:2:3,2:3:1,3:1:2
topics BROKERS --describe --topic orders ~ Partition: 2.*Isr: 3,1,2
topics BROKERS --create --topic bad --replica-assignment 1:9
topics BROKERS --create --topic bad --replication-factor 5
topics BROKERS --alter --topic orders --partitions 4 --replica-assignment 1:2:3,2:3:1,3:1:2,3:2:1
topics BROKERS --alter --topic orders --partitions 2
features BROKERS describe
features CONTROLLERS describe
features BROKERS downgrade --feature transaction.version=1
features CONTROLLERS upgrade --feature transaction.version=2
features BROKERS upgrade --feature transaction.version=9
cluster cluster-id BROKERS
cluster cluster-id CONTROLLERS
cluster list-endpoints BROKERS
cluster list-endpoints CONTROLLERS
cluster unregister BROKERS --id 9
quorum BROKERS describe --status
quorum CONTROLLERS describe --status
quorum BROKERS describe --replication
quorum CONTROLLERS --command-config NODE2 add-controller
quorum BROKERS --command-config NODE2 add-controller
quorum BROKERS describe --status
quorum BROKERS remove-controller --controller-id 2 --controller-directory-id DIRECTORY2
quorum BROKERS remove-controller --controller-id 2 --controller-directory-id DIRECTORY2
reassign BROKERS --reassignment-json-file MOVES --execute --throttle 1000000
reassign BROKERS --reassignment-json-file MOVES --verify ~ orders-0 is completed.*orders-1 is completed
topics BROKERS --describe --topic orders ~ Partition: 1\tLeader: 1\tReplicas: 1\t
elect BROKERS --election-type preferred --topic orders --partition 0
elect BROKERS --election-type preferred --topic orders --partition 0
elect BROKERS --election-type preferred --topic absent --partition 0
elect BROKERS --election-type unclean --topic orders --partition 0
reassign BROKERS --reassignment-json-file HEAVY --execute --throttle 10000
reassign BROKERS --reassignment-json-file HEAVY --verify
reassign BROKERS --list
topics BROKERS --describe --topic heavy ~ Adding
reassign BROKERS --reassignment-json-file HEAVY --execute
reassign BROKERS --reassignment-json-file HEAVY --execute --additional --throttle 20000
configs BROKERS --describe --entity-type topics --entity-name heavy ~ throttled
configs BROKERS --describe --entity-type brokers --entity-name 2 ~ 20000
reassign BROKERS --reassignment-json-file HEAVY --cancel
reassign BROKERS --list
topics BROKERS --describe --topic heavy ~ Replicas: 1\t
configs BROKERS --alter --entity-type brokers --entity-default --add-config log.cleaner.threads=2
configs BROKERS --describe --entity-type brokers --entity-default ~ threads
configs BROKERS --alter --entity-type brokers --entity-default --delete-config log.cleaner.threads
configs BROKERS --alter --entity-type brokers --entity-name 3 --add-config log.cleaner.threads=2
configs CONTROLLERS --alter --entity-type brokers --entity-name 3 --add-config message.max.bytes=1000
configs BROKERS --describe --entity-type brokers --entity-name 3 ~ \s\smessage.max.bytes=1000
configs CONTROLLERS --describe --entity-type brokers --entity-name 3
configs BROKERS --alter --entity-type brokers --entity-name 3 --add-config broker.rack=x
configs BROKERS --alter --entity-type topics --entity-name orders --add-config retention.ms=abc
configs BROKERS --alter --entity-type topics --entity-name orders --add-config min.insync.replicas=2
logdirs BROKERS --describe --broker-list 1 --topic-list heavy
logdirs BROKERS --describe --broker-list 1,7
offsets BROKERS
offsets BROKERS --topic-partitions orders:0-1,heavy --time earliest
offsets BROKERS --topic absent
configs CONTROLLERS --alter --entity-type brokers --entity-name 3 --delete-config message.max.bytes
configs BROKERS --describe --entity-type brokers --entity-name 3 ~ (?s)^(?!.*message.max.bytes)
topics BROKERS --create --topic single --replica-assignment 3
topics BROKERS --describe --topic single ~ Leader: 3
"""
ONE_STOPPED = """
topics BROKERS --describe --under-replicated-partitions ~ single
topics BROKERS --describe --at-min-isr-partitions
topics BROKERS --describe --under-min-isr-partitions
topics BROKERS --describe --unavailable-partitions
cluster list-endpoints BROKERS --include-fenced-brokers ~ rack-3 +fenced
elect BROKERS --election-type unclean --topic single --partition 0
elect BROKERS --election-type preferred --all-topic-partitions
offsets BROKERS --topic-partitions orders
cluster unregister BROKERS --id 3
cluster list-endpoints BROKERS --include-fenced-brokers ~ ^(?!.*rack-3)
"""
FILES = {
    "MOVES": {"orders": [[2, 1], [1]]},
    "HEAVY": {"heavy": [[2, 3]]},
}


class Step(NamedTuple):
    """One command as it is typed, and a pattern of what it prints in the end."""

    number: int
    words: tuple[str, ...]
    until: str

    def __str__(self) -> str:
        return f"{self.number}-{'-'.join(word for word in self.words if word[0] != '-' and not word.isupper())}"


def steps(text: str, first: int) -> list[Step]:
    typed = [line.partition(" ~ ") for line in text.strip().splitlines()]
    return [Step(first + at, tuple(command.split()), until) for at, (command, _, until) in enumerate(typed)]


WITH_ALL = steps(ALL_RUN, 0)
WITHOUT_ONE = steps(ONE_STOPPED, len(WITH_ALL))
STEPS = [*WITH_ALL, *WITHOUT_ONE]


@pytest.fixture(scope="module")
def printed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[list[str], list[str]]]:
    """What the tools printed on Apache Kafka's nodes and on Moldau's."""
    requirements.need_peer()
    directory = tmp_path_factory.mktemp("tools")
    with ThreadPoolExecutor(2) as pool:
        theirs = pool.submit(use, kafka_nodes(directory / "kafka"), directory / "kafka")
        ours = pool.submit(use, moldau_nodes(directory / "moldau"), directory / "moldau")
        yield theirs.result(), ours.result()


def use(cluster: Nodes[BrokerProcess], directory: Path) -> list[str]:
    try:
        cluster.start()
        names = written(cluster, directory)
        run(steps("topics BROKERS --create --topic heavy --replica-assignment 1", 0), names)
        producer = Producer({"bootstrap.servers": cluster.bootstrap})
        for _ in range(RECORDS):
            producer.produce("heavy", RECORD)
        assert producer.flush(60) == 0
        found = run(WITH_ALL, names)
        cluster.nodes[3].stop()
        return found + run(WITHOUT_ONE, names)
    finally:
        for node in cluster.running.values():
            node.kill()  # Apache Kafka's others would wait for the controller


def run(some: list[Step], names: dict[str, list[str]]) -> list[str]:
    asked = [
        {
            "arguments": [TOOLS[step.words[0]], *chain(*(names.get(word, [word]) for word in step.words[1:]))],
            "until": step.until,
        }
        for step in some
    ]
    return [plain(each) for each in json.loads(run_source("Tools.java", stdin=json.dumps(asked), timeout_s=300))]


def written(cluster: Nodes[BrokerProcess], directory: Path) -> dict[str, list[str]]:
    """The words that stand for something of this cluster, and what they stand for."""
    names = {"BROKERS": ["--bootstrap-server", cluster.bootstrap]}
    for name, topics in FILES.items():
        moves = [
            {"topic": topic, "partition": index, "replicas": replicas}
            for topic, partitions in topics.items()
            for index, replicas in enumerate(partitions)
        ]
        path = directory / f"{name}.json"
        path.write_text(json.dumps({"version": 1, "partitions": moves}))
        names[name] = [str(path)]
    node = cluster.nodes[2]
    places = [
        each.controller_address if isinstance(each, ApacheKafka) else each.more_listeners[0].partition("//")[2]
        for each in cluster.nodes.values()
    ]
    names["CONTROLLERS"] = ["--bootstrap-controller", ",".join(places)]
    listeners = f"PLAINTEXT://{node.bootstrap},CONTROLLER://{places[1]}"
    settings = {
        "process.roles": "broker,controller",
        "node.id": "2",
        "controller.quorum.bootstrap.servers": places[0],
        "controller.listener.names": "CONTROLLER",
        "listeners": listeners,
        "advertised.listeners": listeners,
        "log.dirs": str(node.data_dir),
    }
    path = directory / "node2.properties"
    path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    names["NODE2"] = [str(path)]
    stored = (node.data_dir / "meta.properties").read_text()
    names["DIRECTORY2"] = re.findall(r"^directory\.id=(.+)$", stored, re.MULTILINE)
    return names


# What the run decides: addresses, ids, directories, offsets and times.
MADE_UP = [
    (r"SLF4J.*\n", ""),
    (r"127\.0\.0\.1(:| +)\d+", "ADDRESS"),
    (r"(?<![\w-])[\w-]{22}(?![\w-])", "ID"),
    (r'/[^" ,]+/(data|\w+\.json|\w+\.properties)', "PATH"),
    (r"(HighWatermark:|MaxFollowerLag:|MaxFollowerLagTimeMs:|LeaderEpoch:|Epoch:|\"size\":) *\d+", r"\1 N"),
    (r"(?m)^(\d\s+ID)\s+\d+\s+\d+\s+\d+\s+\d+", r"\1 N"),
    (r" +", " "),
]


def plain(text: str) -> str:
    for pattern, mark in MADE_UP:
        text = re.sub(pattern, mark, text)
    # In-sync replicas, voters and observers are sets.
    text = re.sub(r"(?<=Isr: )[\d,]+", lambda found: ",".join(sorted(found[0].split(","))), text)
    text = re.sub(r"(?<=Observers: \[).*(?=}\])", lambda found: "}, ".join(sorted(found[0].split("}, "))), text)
    text = re.sub(r"(?m)(^\d .*Observer.*\n)+", lambda found: "".join(sorted(found[0].splitlines(True))), text)
    text = re.sub(r"ReplicaKey\(id=\d, directoryId=ID\)(, ReplicaKey\(id=\d, directoryId=ID\))+", "VOTERS", text)
    # docs/internals/deviations.md: one format is written, and some features are not served yet.
    return re.sub(r"(?m)^Feature: (metadata|streams)\.version.*\n", "", text)


@pytest.mark.parametrize("step", STEPS, ids=str)
def test_each_kafka_tool_prints_the_same_for_both_clusters(step: Step, printed: tuple[list[str], list[str]]) -> None:
    theirs, ours = (side[step.number] for side in printed)
    assert ours == theirs
