"""kill -9 of each part of `moldau up`, and of `up` itself, under load: no orphan, and every line arrives once."""

import random
import signal
import threading

import pytest

from moldau.cli.main import run
from tests.support.apps.platform_project import BROKER, FILE_SOURCE, PIPELINE, PROGRAM, SQL_SINK, Project
from tests.support.scale import amount, proving, seed_range

pytestmark = [pytest.mark.slow, pytest.mark.timeout(amount("UP_TIMEOUT_S", test=300, prove=3600))]

FAMILY = """
"group.min.session.timeout.ms" = 1000
[services.family]
command = ["sh", "-c", "sleep 1000 & sleep 1001"]
"""
SERVERS = f"""{FAMILY}
[registry]
listener = 0
[console]
listener = 0
"""
# The source writes to the sink's topic, so that no stream program is needed.
CONNECTORS = f"""
[connect]
listener = 0
"offset.storage.partitions" = 1
{FILE_SOURCE.replace('"logs"', '"errors"')}{SQL_SINK}"""
# A killed worker's partitions are reassigned after its session has timed out.
SHORT_SESSION = """
"consumer.override.session.timeout.ms" = 3000
"consumer.override.heartbeat.interval.ms" = 500
"""
PARTS = ["connect", "streams.errors", "broker", "registry", "console"]


def test_killed_parts_are_restarted_and_end_with_a_killed_up(tmp_path):
    project = Project(tmp_path, BROKER + FAMILY + CONNECTORS + SHORT_SESSION)

    def new_lines_arrive_once():
        project.append(10)
        expected = sorted([f"ERROR line {number}" for number in range(project.lines)] + ["INFO fine"] * project.lines)
        project.wait_for(lambda: len(messages()) >= len(expected), "the last line")
        assert messages() == expected

    def messages():
        return sorted(message for (message,) in project.query("errors.db", "select message from errors"))

    with project.cleaned_up():
        project.start()
        new_lines_arrive_once()
        for part in ("connect", "broker"):
            project.append(10)
            project.kill_part(part)
        new_lines_arrive_once()
        assert sum(words[0] == "sleep" for words in project.processes().values()) == 2
        assert project.stop(signal.SIGKILL) == -signal.SIGKILL
        project.wait_for(lambda: not project.processes(), "end of all parts", while_running=False)


@pytest.mark.essential
def test_a_killed_registry_console_and_stream_program_are_restarted(tmp_path):
    project = Project(tmp_path, f'{BROKER}{SERVERS}[topics.logs]\n[streams.errors]\napp = "jobs:app"', jobs=PROGRAM)
    with project.cleaned_up():
        project.start()
        addresses = project.addresses
        for part in ("registry", "console", "streams.errors"):
            project.kill_part(part)
        assert project.addresses == addresses
        assert project.stop(signal.SIGKILL) == -signal.SIGKILL
        project.wait_for(lambda: not project.processes(), "end of all parts", while_running=False)


@pytest.mark.prove  # the kills of the tests above, in random order and under load
def test_every_line_arrives_once_and_no_process_is_left(tmp_path):
    project = Project(tmp_path, BROKER + SERVERS + PIPELINE + SHORT_SESSION, jobs=PROGRAM)
    stopping = threading.Event()

    def load():
        while not stopping.wait(0.02 if proving() else 0.25):
            project.append(10)

    def flows():
        target = project.lines
        try:
            project.wait_for(lambda: len(project.stored()) > target, "progress")
        except AssertionError:
            # A stalled part logs nothing. These show which one it is.
            for command in ("group describe errors", "group describe connect-database", "txn list"):
                run([*command.split(), "-b", project.addresses["broker"]])
            raise

    writer = threading.Thread(target=load)
    writer.start()
    try:
        with project.cleaned_up():
            project.start()
            flows()
            for seed in seed_range("UP_KILL_ROUNDS", test=1, prove=10):
                for part in random.Random(seed).sample(PARTS, len(PARTS)):
                    project.kill_part(part)
                flows()
                assert sum(words[0] == "sleep" for words in project.processes().values()) == 2
                assert project.stop(signal.SIGKILL) == -signal.SIGKILL
                project.wait_for(lambda: not project.processes(), "end of all parts", while_running=False)
                project.start()
                flows()
            stopping.set()
            writer.join()
            project.wait_for(lambda: len(set(project.stored())) == project.lines, "last line")
            assert project.stop() == 0
    finally:
        stopping.set()
        writer.join()
    assert project.stored() == list(range(project.lines))
    assert project.processes() == {}
