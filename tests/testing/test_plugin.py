"""The plugin as its users have it: runs of pytest with real clients, in this process where that is enough."""

from __future__ import annotations

import gc
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import aiokafka  # noqa: F401
import confluent_kafka.admin  # noqa: F401
import kafka  # noqa: F401
import pytest

from moldau.core.server.dispatch import api_registry
from moldau.testing import clients, plugin, threaded  # noqa: F401
from tests.support.brokers.process import clean_environment

pytest_plugins = ["pytester"]

# A run in this process forgets what it imported, but for what was there before; handlers register only once.
api_registry.load()

Run = Callable[..., dict[str, int]]

PATIENCE_S = 100.0


@pytest.fixture
def run(tmp_path: Path) -> Run:
    """Run a test file; its outcomes by name."""

    def run_it(
        text: str,
        *arguments: str,
        conftest: str = "",
        later: str = "",
    ) -> dict[str, int]:
        (tmp_path / "test_it.py").write_text(text)
        (tmp_path / "conftest.py").write_text(conftest)
        (tmp_path / "later.py").write_text(later)
        (tmp_path / "pytest.ini").write_text("[pytest]\nfilterwarnings = error\n")
        off = [part for name in ("randomly", "cacheprovider", "asyncio") for part in ("-p", f"no:{name}")]
        command = [sys.executable, "-m", "pytest", *off, "-q", *arguments]
        done = subprocess.run(
            command, cwd=tmp_path, env=clean_environment(), capture_output=True, text=True, timeout=PATIENCE_S
        )
        print(done.stdout, done.stderr)
        summary = done.stdout.strip().splitlines()[-1].split(" in ")[0]
        return {words.split()[1]: int(words.split()[0]) for words in summary.split(", ") if words[:1].isdigit()}

    return run_it


CONFLUENT = """
import pytest
from confluent_kafka import KafkaException

def test_a_record_goes_round(moldau_topic, moldau_producer, moldau_consumer):
    producer = moldau_producer()
    producer.produce(moldau_topic, b"one")
    assert producer.flush(20.0) == 0
    message = moldau_consumer(moldau_topic).poll(20.0)
    assert (message.error(), message.value()) == (None, b"one")

names = set()

@pytest.mark.parametrize("turn", [1, 2])
def test_topics_are_fresh(moldau_topic, moldau_consumer, turn):
    names.add(moldau_topic)
    assert len(names) == turn
    low, high = moldau_consumer().get_watermark_offsets(_partition(moldau_topic), timeout=20.0)
    assert (low, high) == (0, 0)

def _partition(topic):
    from confluent_kafka import TopicPartition
    return TopicPartition(topic, 0)

@pytest.mark.moldau(partitions=3, config={"retention.ms": "1234"})
def test_a_marker_says_how(moldau_topic, moldau_admin):
    from confluent_kafka.admin import ConfigResource
    admin = moldau_admin()
    assert len(admin.list_topics(moldau_topic, timeout=20.0).topics[moldau_topic].partitions) == 3
    resource = ConfigResource(ConfigResource.Type.TOPIC, moldau_topic)
    assert admin.describe_configs([resource])[resource].result(20.0)["retention.ms"].value == "1234"

def test_a_retry_is_seen_and_nothing_is_lost_or_doubled(moldau_topic, moldau_producer, moldau_consumer, moldau_faults):
    lost = moldau_faults.disconnect("Produce", served=True)
    refused = moldau_faults.fail("Produce", "NOT_LEADER_OR_FOLLOWER")
    producer = moldau_producer({"enable.idempotence": True, "retry.backoff.ms": 10})
    for n in range(5):
        producer.produce(moldau_topic, b"%d" % n)
    assert producer.flush(20.0) == 0
    assert (lost.hits, refused.hits) == (1, 1)
    consumer = moldau_consumer(moldau_topic)
    assert [consumer.poll(20.0).value() for _ in range(5)] == [b"%d" % n for n in range(5)]

def test_an_error_that_is_final(moldau_topic, moldau_producer, moldau_faults):
    moldau_faults.fail("Produce", "TOPIC_AUTHORIZATION_FAILED", times=None)
    told = []
    producer = moldau_producer()
    producer.produce(moldau_topic, b"x", on_delivery=lambda error, _: told.append(error.name()))
    producer.flush(20.0)
    assert told == ["TOPIC_AUTHORIZATION_FAILED"]

def test_faults_end_with_their_test(moldau_topic, moldau_producer):
    told = []
    producer = moldau_producer()
    producer.produce(moldau_topic, b"x", on_delivery=lambda error, _: told.append(error))
    producer.flush(20.0)
    assert told == [None]

def test_a_member_that_time_overtakes(moldau_topic, moldau_producer, moldau_consumer, moldau_admin, moldau_faults):
    producer = moldau_producer()
    producer.produce(moldau_topic, b"one")
    producer.flush(20.0)
    silent = {"heartbeat.interval.ms": 40000, "enable.auto.commit": False}  # it would hear of it, and join again
    consumer = moldau_consumer(moldau_topic, group="overtaken", config=silent)
    assert consumer.poll(20.0).value() == b"one"
    def members():
        return len(moldau_admin().describe_consumer_groups(["overtaken"])["overtaken"].result(20.0).members)
    assert members() == 1
    moldau_faults.advance(60.0)
    assert members() == 0
"""


@pytest.mark.essential
def test_the_fixtures_work_with_confluent_kafka(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(CONFLUENT)
    pytester.runpytest_inprocess("-p", "no:asyncio", "-p", "no:randomly").assert_outcomes(passed=8)


PYTHON_CLIENTS = """
import asyncio
import pytest

def test_aiokafka_by_hand(moldau_topic, moldau_producer, moldau_consumer, moldau_admin):
    async def main():
        producer = await moldau_producer.aiokafka()
        await producer.send_and_wait(moldau_topic, b"one")
        consumer = await moldau_consumer.aiokafka(moldau_topic)
        async with asyncio.timeout(20):
            assert (await consumer.getone()).value == b"one"
        admin = await moldau_admin.aiokafka()
        assert moldau_topic in await admin.list_topics()
        for stop in (producer.stop, consumer.stop, admin.close):
            await stop()
    with asyncio.Runner() as runner:
        runner.run(main())

def test_kafka_python(moldau_topic, moldau_producer, moldau_consumer, moldau_admin):
    producer = moldau_producer.kafka_python()
    producer.send(moldau_topic, b"one").get(timeout=20)
    consumer = moldau_consumer.kafka_python(moldau_topic)
    assert next(consumer).value == b"one"
    assert moldau_topic in moldau_admin.kafka_python().list_topics()
"""

ASYNCIO = """
import asyncio
import pytest

clients = []

async def test_clients_run_on_the_loop_of_the_test(moldau_topic, moldau_producer, moldau_consumer):
    producer = await moldau_producer.aiokafka()
    await producer.send_and_wait(moldau_topic, b"one")
    consumer = await moldau_consumer.aiokafka(moldau_topic)
    async with asyncio.timeout(20):
        assert (await consumer.getone()).value == b"one"
    clients.extend([producer, consumer])

def test_they_were_stopped_with_their_test():
    assert [client._closed for client in clients] == [True, True]

async def test_a_blocking_client_and_the_loop_of_the_test(moldau_topic, moldau_producer):
    producer = moldau_producer()
    producer.produce(moldau_topic, b"one")
    assert producer.flush(20.0) == 0
"""


@pytest.mark.slow
def test_the_fixtures_work_with_the_pure_python_clients(pytester: pytest.Pytester) -> None:
    pytester.makeini("[pytest]\nfilterwarnings = error\n")
    pytester.makepyfile(PYTHON_CLIENTS)
    # pytest would warn that it cannot rewrite the plugins that this process has already imported.
    pytester.runpytest_inprocess("--assert=plain", "-p", "no:asyncio", "-p", "no:randomly").assert_outcomes(passed=2)


@pytest.mark.slow
def test_the_fixtures_work_under_pytest_asyncio(pytester: pytest.Pytester) -> None:
    pytester.makeini("[pytest]\nasyncio_mode = auto\nasyncio_default_fixture_loop_scope = function\n")
    pytester.makepyfile(ASYNCIO)
    pytester.runpytest_inprocess("-p", "no:randomly").assert_outcomes(passed=3)


WORKERS = """
import pytest

@pytest.mark.parametrize("n", range(4))
def test_it(moldau_broker, moldau_topic, moldau_producer, worker_id, n):
    import pathlib
    producer = moldau_producer()
    producer.produce(moldau_topic, b"one")
    assert producer.flush(20.0) == 0
    pathlib.Path(f"seen-{worker_id}-{moldau_broker.port}").touch()
"""


@pytest.mark.slow
def test_under_pytest_xdist_each_worker_has_its_own(run: Run, tmp_path: Path) -> None:
    assert run(WORKERS, "-n", "2", "--dist", "each") == {"passed": 8}
    seen = [path.name.split("-")[1:] for path in tmp_path.glob("seen-*")]
    assert len(seen) == 2
    assert len({port for _, port in seen}) == 2


SETTINGS = """
def test_it(moldau_broker, moldau_topic, moldau_config):
    assert moldau_config == {"num.partitions": "5", "auto.create.topics.enable": "false"}
    server = moldau_broker._embedded.server
    assert server.configs.broker.num_partitions == 5
    assert len(server.controller.image.topics_by_name[moldau_topic].partitions) == 2
"""

SETTINGS_FIXTURE = """
import pytest

@pytest.fixture(scope="session")
def moldau_config():
    return {"num.partitions": "5", "auto.create.topics.enable": "false"}
"""


@pytest.mark.slow
def test_broker_settings_come_from_the_ini_file(pytester: pytest.Pytester) -> None:
    pytester.makeini(
        "[pytest]\nmoldau_config =\n  num.partitions=5\n  auto.create.topics.enable = false\nmoldau_partitions = 2\n"
    )
    pytester.makepyfile(SETTINGS)
    pytester.runpytest_inprocess("-p", "no:asyncio").assert_outcomes(passed=1)


def test_broker_settings_come_from_an_overridden_fixture(pytester: pytest.Pytester) -> None:
    pytester.makeini("[pytest]\nmoldau_partitions = 2\n")
    pytester.makeconftest(SETTINGS_FIXTURE)
    pytester.makepyfile(SETTINGS)
    pytester.runpytest_inprocess("-p", "no:asyncio").assert_outcomes(passed=1)


@pytest.mark.slow
def test_an_invalid_marker_or_ini_option_is_reported(pytester: pytest.Pytester) -> None:
    pytester.makepyfile("import pytest\n@pytest.mark.moldau(partition=3)\ndef test_it(moldau_topic): pass\n")
    marker = pytester.runpytest_inprocess("-p", "no:asyncio")
    marker.assert_outcomes(errors=1)
    marker.stdout.fnmatch_lines("*takes partitions= and config=, nothing else*")
    pytester.makeini("[pytest]\nmoldau_config = nonsense\n")
    ini = pytester.runpytest_inprocess("-p", "no:asyncio")
    ini.assert_outcomes(errors=1)
    ini.stdout.fnmatch_lines("*expected KEY=VALUE, not 'nonsense'*")


@pytest.mark.slow
def test_the_plugin_imports_neither_the_broker_nor_a_client() -> None:
    code = "import sys, moldau.testing.plugin; print(*sys.modules)"
    modules = set(subprocess.check_output([sys.executable, "-c", code], text=True).split())
    ours = {name for name in modules if name.split(".")[0] == "moldau"}
    assert ours == {"moldau", "moldau.testing", "moldau.testing.plugin"}
    assert not {"confluent_kafka", "aiokafka", "kafka", "uvloop"} & modules


def test_assertion_rewriting_and_garbage_collection_pause_only_during_the_brokers_import() -> None:
    finders = list(sys.meta_path)
    others = [finder for finder in finders if type(finder).__name__ != "AssertionRewritingHook"]
    assert others != finders
    with plugin._quick_imports():
        assert (sys.meta_path, gc.isenabled()) == (others, False)
    assert (sys.meta_path, gc.isenabled()) == (finders, True)


IMPORTS = """
import gc, sys
from importlib.machinery import SourceFileLoader

def test_without_a_fixture():
    ours = {name for name in sys.modules if name.split(".")[0] == "moldau"}
    assert ours == {"moldau", "moldau.testing", "moldau.testing.plugin"}
    assert not {"confluent_kafka", "aiokafka", "kafka", "uvloop"} & set(sys.modules)

def test_with_a_broker(moldau_broker):
    import moldau.core.server.broker as ours
    assert type(ours.__spec__.loader) is SourceFileLoader
    import later
    assert type(later.__spec__.loader) is not SourceFileLoader
    assert gc.isenabled()
"""


@pytest.mark.prove
def test_the_broker_is_imported_only_for_a_fixture_and_without_rewriting(run: Run) -> None:
    conftest = "import pytest\npytest.register_assert_rewrite('later')\n"
    assert run(IMPORTS, conftest=conftest, later="x = 1\n") == {"passed": 2}
