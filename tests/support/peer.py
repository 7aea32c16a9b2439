"""A real Apache Kafka beside ours: fetched into the user's cache, formatted, started; and its Java tools.

There are two releases. `VERSION` has Moldau's data formats, and is the default. `NEWEST` has Moldau's API versions.

The jars never enter the repository. Where Java or the jars cannot be had, `missing()` says what is missing,
and the tests that need them are skipped with that word.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
import zlib
from pathlib import Path

from moldau.core.base.ids import random_uuid, uuid_text
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import BrokerProcess
from tests.support.brokers.readiness_probe import serves

VERSION = "4.3.1"
NEWEST = "4.4.0"
FORMAT_RELEASE = "4.3"  # The newest release is formatted with these feature levels, which Moldau supports.
POM = Path(__file__).with_name("peer.pom.xml")
SOURCES = Path(__file__).with_name("java")
# The default of Kafka's own start script: what is measured runs with it.
SERVER_JVM = ("-Xms1G", "-Xmx1G", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:+ExplicitGCInvokesConcurrent")
# What only has to answer right gets by with a third of the CPU: little compiling, and classes from an archive.
QUICK_JVM = (
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-XX:+UnlockDiagnosticVMOptions",
    "-XX:-BytecodeVerificationRemote",
)
SAME_NAMES = "PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL"
# On a busy machine, creating and loading fifty partitions of each can take longer than a client waits.
SMALL_INTERNAL_TOPICS = {"offsets.topic.num.partitions": "3", "transaction.state.log.num.partitions": "3"}
# An idle node takes 5% of a core with Kafka's defaults, and half of that with these. They are for long-lived nodes.
QUIET_WHEN_IDLE = {
    "metadata.max.idle.interval.ms": "0",
    "num.network.threads": "1",
    "num.io.threads": "2",
    "background.threads": "2",
}
TOOL_JVM = ("-Xmx256M", *QUICK_JVM)

# The archives hold the classes that these commands load, in the tools and in the broker.
_TRAINING = """
kafka.tools.StorageTool format -t {cluster_id} -c server.properties --ignore-formatted
{tools}.TopicCommand {broker} --create --topic t
kafka.admin.ConfigCommand {broker} --entity-type topics --entity-name t --alter --add-config retention.ms=600000
kafka.admin.ConfigCommand {broker} --entity-type topics --describe
{tools}.ProducerPerformance {broker} --topic t --num-records 5 --throughput -1 --record-size 9 --transactional-id t
{tools}.consumer.ConsoleConsumer {broker} --topic t --group g --from-beginning --max-messages 5
{tools}.consumer.group.ConsumerGroupCommand {broker} --describe --group g
{tools}.GetOffsetShell {broker} --topic t
{tools}.reassign.ReassignPartitionsCommand {broker} --list
{tools}.DumpLogSegments --print-data-log --files data/t-0/00000000000000000000.log
"""


def home() -> Path:
    """Where the jars are or will be: MOLDAU_PEER_HOME, or a folder of the user's cache."""
    given = os.environ.get("MOLDAU_PEER_HOME")
    if given:
        return Path(given)
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    return cache / "moldau" / f"kafka-{VERSION}"


def libraries(version: str = VERSION) -> Path:
    return (home() if version == VERSION else home().with_name(f"kafka-{version}")) / "libs"


def missing(version: str = VERSION) -> str | None:
    """What keeps the peer from running here; None when it can."""
    if shutil.which("java") is None:
        return "Java 25"
    if not (libraries(version) / f"kafka_2.13-{version}.jar").exists():
        return f"Apache Kafka {version} (make setup fetches it with Maven)"
    return None


def fetch() -> None:
    """Resolve both releases with Maven, and archive the default one's classes, unless that is done.

    Raises CalledProcessError or FileNotFoundError.
    """
    _resolve(VERSION)
    if not archive("tool").exists():
        _archive_classes()
    _resolve(NEWEST)


def archive(kind: str) -> Path:
    """Classes of a "broker" or a "tool" as the JVM keeps them (class data sharing): it starts in half the time."""
    return home() / f"{kind}-{zlib.crc32(_TRAINING.encode()):08x}.jsa"


def _archive_classes() -> None:
    """One start of a broker and one run of the common tools show which classes are used, also by Java's compiler."""
    with tempfile.TemporaryDirectory(dir=home()) as directory:
        broker = ApacheKafka(Path(directory), {"offsets.topic.num.partitions": "1"})
        broker.jvm = (*QUICK_JVM, f"-XX:ArchiveClassesAtExit={directory}/broker", "-Xlog:disable")
        jvm = (*TOOL_JVM, f"-XX:ArchiveClassesAtExit={directory}/tool", "-Xlog:disable")
        commands = _TRAINING.strip().format(
            tools="org.apache.kafka.tools",
            broker=f"--bootstrap-server {broker.bootstrap}",
            cluster_id=broker.cluster_id,
        )
        steps = [{"arguments": command.split(), "until": ""} for command in commands.splitlines()]
        with broker:
            tools = java(str(SOURCES / "Tools.java"), jvm=jvm)
            subprocess.run(tools, input=json.dumps(steps).encode(), cwd=directory, check=True, capture_output=True)
        for kind in ("broker", "tool"):
            Path(directory, kind).rename(archive(kind))


def _archived(kind: str, version: str) -> tuple[str, ...]:
    """JVM options that use an archive. One that does not fit this Java any more is passed over without a word."""
    path = archive(kind)
    return (f"-XX:SharedArchiveFile={path}", "-Xlog:disable") if version == VERSION and path.exists() else ()


def _resolve(version: str) -> None:
    target = libraries(version)
    if (target / f"kafka-tools-{version}.jar").exists():
        return
    partial = target.with_name("libs.partial")
    shutil.rmtree(partial, ignore_errors=True)
    partial.mkdir(parents=True)
    maven = ["mvn", "-q", "-B", "-f", str(POM), "dependency:copy-dependencies", f"-DoutputDirectory={partial}"]
    subprocess.run([*maven, f"-Dkafka.version={version}"], check=True)
    shutil.rmtree(target, ignore_errors=True)
    partial.rename(target)


def java(class_name: str, *arguments: str, jvm: tuple[str, ...] | None = None, version: str = VERSION) -> list[str]:
    """The command line that runs one of Kafka's classes, by default as a tool."""
    options = (*TOOL_JVM, *_archived("tool", version)) if jvm is None else jvm
    return ["java", *options, "-cp", f"{libraries(version)}/*", class_name, *arguments]


def run_tool(
    class_name: str, *arguments: str, stdin: str | None = None, timeout_s: float = 60.0, version: str = VERSION
) -> str:
    """Run a Java tool to its end; its standard output. Raises AssertionError with both outputs when it fails."""
    command = java(class_name, *arguments, version=version)
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=timeout_s, check=False)
    assert done.returncode == 0, f"{class_name} ended with {done.returncode}:\n{done.stdout}\n{done.stderr}"
    return done.stdout


def run_source(name: str, *, stdin: str, timeout_s: float = 60.0) -> str:
    """Run a program of ours in `java/` on Kafka's classes, compiled as it starts; its standard output."""
    return run_tool(str(SOURCES / name), stdin=stdin, timeout_s=timeout_s)


class ApacheKafka(BrokerProcess):
    """One Apache Kafka node, broker and controller in one process."""

    name = "apache-kafka"

    def __init__(
        self, directory: Path, configs: dict[str, str] | None = None, *, port: int | None = None, version: str = VERSION
    ) -> None:
        super().__init__(directory, configs, port=port)
        self.version = version
        self.jvm = ("-Xmx1G", *QUICK_JVM, *_archived("broker", version))
        self.controller_address = f"{self.host}:{free_port()}"
        self.cluster_id = uuid_text(random_uuid(os.urandom(16)))  # one that does not look like a flag
        self.features: dict[str, int] = {}  # levels other than the defaults, for its first start
        # Words for its storage tool: with them the metadata log names the voters, and the properties name none.
        self.quorum: tuple[str, ...] = ()

    def command(self) -> list[str]:
        return java("kafka.Kafka", str(self._properties_path), jvm=self.jvm, version=self.version)

    def prepare(self) -> None:
        self._properties_path.write_text("".join(f"{key}={value}\n" for key, value in self._properties().items()))
        if not (self.data_dir / "meta.properties").exists():
            features = [word for name, level in self.features.items() for word in ("--feature", f"{name}={level}")]
            path = str(self._properties_path)
            if self.version != VERSION:
                features += ["--release-version", FORMAT_RELEASE]
            arguments = ["format", "-t", self.cluster_id, "-c", path, *self.quorum, *features]
            run_tool("kafka.tools.StorageTool", *arguments, version=self.version)

    def is_ready(self) -> bool:
        return serves(self.host, self.port)

    def topic_configs(self, mode: str) -> dict[str, str]:
        return {"flush.messages": "1"} if mode == "synced" else {}

    @property
    def _properties_path(self) -> Path:
        return self.directory / "server.properties"

    def _properties(self) -> dict[str, str]:
        listeners = ",".join([f"PLAINTEXT://{self.bootstrap}", *self.more_listeners])
        voters = {} if self.quorum else {"controller.quorum.voters": f"1@{self.controller_address}"}
        return {
            "process.roles": "broker,controller",
            "node.id": "1",
            **voters,
            "listeners": f"{listeners},CONTROLLER://{self.controller_address}",
            "advertised.listeners": listeners,
            "controller.listener.names": "CONTROLLER",
            "listener.security.protocol.map": f"CONTROLLER:PLAINTEXT,{SAME_NAMES}",
            "log.dirs": str(self.data_dir),
            "offsets.topic.replication.factor": "1",
            "transaction.state.log.replication.factor": "1",
            "transaction.state.log.min.isr": "1",
            "share.coordinator.state.topic.replication.factor": "1",
            "share.coordinator.state.topic.min.isr": "1",
            "group.initial.rebalance.delay.ms": "0",
            **self.configs,
        }


def _main(verb: str) -> None:
    """For the set-up script: `fetch`, or `missing` (prints nothing when all is there)."""
    if verb == "fetch":
        fetch()
    else:
        print(missing() or missing(NEWEST) or "")


if __name__ == "__main__":
    _main(sys.argv[1])
