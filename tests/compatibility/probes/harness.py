"""What several probes need: their inputs, a broker, a platform, and the command line."""

import json
import os
import re
import subprocess
import sys
import tempfile
from contextlib import closing, contextmanager, redirect_stdout
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition

from moldau import testing
from moldau.cli.main import run
from tests.support.waiting import wait_until

INPUTS = Path(__file__).parent.parent / "inputs"


@contextmanager
def running_broker():
    """Run a broker, and make it the cluster of all commands."""
    config = {
        "offsets.topic.num.partitions": 1,
        "transaction.state.log.num.partitions": 1,
        "group.initial.rebalance.delay.ms": 0,
        "log.retention.ms": -1,  # the inputs have old timestamps
    }
    with testing.ThreadedBroker(config=config) as broker:
        os.environ["MOLDAU_BOOTSTRAP"] = broker.bootstrap_servers
        yield broker


@contextmanager
def running_up():
    """Run `moldau up` in this folder, and yield the addresses of its parts."""
    log = Path("up.log")
    with log.open("w") as output:
        process = subprocess.Popen([sys.executable, "-m", "moldau", "up"], stdout=output, stderr=output)
    try:
        wait_until(lambda: re.search("^ready: ", log.read_text(), re.MULTILINE) or process.poll() is not None)
        assert process.poll() is None, log.read_text()
        yield json.loads(Path(".moldau/addresses.json").read_text())
    finally:
        process.terminate()
        process.wait()


def run_command(arguments):
    """Run a `moldau` command in this process, and return its exit code and standard output."""
    with tempfile.TemporaryFile("w+") as output, redirect_stdout(output):
        code = run(arguments)
        output.seek(0)
        return code, output.read()


def moldau(*arguments):
    """Run a command that must succeed, and return its standard output."""
    code, output = run_command(arguments)
    assert code == 0, f"moldau {' '.join(arguments[:2])} exited with {code}"
    return output


def run_connectors(connectors):
    """Run connectors to the end of their input. `connectors` has the settings of each, by its name."""
    Path("worker.properties").write_text("listeners=http://127.0.0.1:0\noffset.storage.partitions=1\n")
    for name, config in connectors.items():
        Path(f"{name}.json").write_text(json.dumps({"name": name, "config": config}))
    moldau("connect", "run", "--once", "worker.properties", *(f"{name}.json" for name in connectors))


def read_topics(broker, topics):
    """Yield the committed messages of topics that have one partition."""
    config = {"bootstrap.servers": broker.bootstrap_servers, "group.id": "probe", "enable.partition.eof": True}
    with closing(Consumer(config)) as consumer:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING) for topic in topics])
        unfinished = set(topics)
        while unfinished:
            message = consumer.poll(120)
            assert message is not None, f"{unfinished} were not read to the end"
            if message.error() is None:
                yield message
            else:
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                unfinished.discard(message.topic())


def as_text(data):
    """Decode a key or a header's value, if it is bytes."""
    return data.decode(errors="backslashreplace") if isinstance(data, bytes) else data
