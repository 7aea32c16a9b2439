"""`moldau up` as users run it.

tests/cli/platform has its rules, and tests/durability/layers/test_up_kill.py kills its processes.
"""

import json
import os
import pty
import re
import signal
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from base64 import b64encode
from contextlib import chdir, suppress

import pytest

from tests.support.apps.platform_project import BROKER, FILE_SOURCE, PATIENCE_S, PIPELINE, PROGRAM, Project
from tests.support.brokers.process import clean_environment
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.cli.in_process import run_in_process
from tests.support.security.certificates import Site


def test_a_module_whose_import_blocks_is_reported(tmp_path):
    platform = 'bootstrap = "127.0.0.1:1"\n[up]\n"start.timeout.ms" = 200\n[streams.stuck]\napp = "stuck:app"'
    project = Project(tmp_path, platform, stuck="import time\ntime.sleep(1000)")
    assert project.run() == 2
    assert "streams.stuck: its code was not imported within start.timeout.ms" in project.output
    assert project.processes() == {}


STOPS_ITSELF = """
import os, signal, sys, time

def stop_first_run():
    is_chosen = os.environ["STOPPED"] in " ".join(sys.orig_argv)
    if not os.path.exists("stopped"):
        if is_chosen:
            open("stopped", "w").close()
            os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(0.01)
    return True
"""


@pytest.mark.prove  # tests/cli/platform tests the program and `up` separately
@pytest.mark.parametrize(("processes", "stopped"), [(1, "part_main"), (2, "stream_child")])
def test_once_runs_a_stage_again_that_a_signal_has_stopped(tmp_path, processes, stopped):
    program = PROGRAM.replace(".filter(", ".filter(lambda _: stop_first_run()).filter(")
    pipeline = PIPELINE.replace('"jobs:app"', f'"jobs:app"\nprocesses = {processes}')
    project = Project(tmp_path, BROKER + pipeline, jobs=STOPS_ITSELF + program)
    project.append(1500)
    assert project.run("--once", STOPPED=stopped) == 0, project.output
    assert "streams.errors has ended: stopped by a signal" in project.output
    assert project.stored() == list(range(1500))


@pytest.mark.prove  # tests/cli/platform has the drain with scripted parts
def test_ctrl_c_stops_the_sources_and_drains_the_rest(tmp_path):
    # Until the file exists, the program is too slow to finish before the sink has started.
    sleep = 'time.sleep(0.002 if os.path.exists("faster") else 0.05)'
    slow = "import os, time\n" + PROGRAM.replace('.to("errors")', f'.filter(lambda _: not {sleep}).to("errors")')
    project = Project(tmp_path, f'{BROKER}[up]\n"drain.timeout.ms" = 80000\n{PIPELINE}', jobs=slow)
    project.append(1500)  # read in one transaction
    with project.cleaned_up():
        project.start()
        assert project.output.count("ready") == 1, "scripts wait for this word"
        second = subprocess.Popen([sys.executable, "-m", "moldau", "up"], cwd=tmp_path, stderr=subprocess.PIPE)
        project.wait_for(project.stored, "first row")
        os.kill(project.pid_of("streams.errors"), signal.SIGSTOP)
        assert f"as process {project.process.pid}" in second.communicate()[1].decode()
        assert len(project.stored()) < 1500
        (tmp_path / "faster").touch()
        os.kill(project.pid_of("streams.errors"), signal.SIGCONT)
        assert project.stop() == 0, project.output
    assert project.stored() == list(range(1500))
    assert project.processes() == {}


def test_deleting_the_data_stops_the_platform_and_a_service_s_children_stop_cleanly(tmp_path):
    child = """
import pathlib, signal, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print("child is waiting")
signal.sigwait([signal.SIGTERM])
time.sleep(0.3)  # its shell has ended by then
pathlib.Path("flushed").touch()
"""
    service = f'[services.wrapped]\ncommand = ["sh", "-c", "{sys.executable} child.py; true"]'
    project = Project(tmp_path, BROKER + service, child=child)
    with project.cleaned_up():
        project.start()
        project.wait_for(lambda: "child is waiting" in project.output, "child")
        (tmp_path / "data").rename(tmp_path / "trash")
        assert project.process.wait(PATIENCE_S) == 1
    assert "was deleted or moved while it was running" in project.output
    assert (tmp_path / "flushed").exists()
    assert project.processes() == {}


WATCHED = """
from moldau.eventstore import Store, Subscription
from rules import Paid

store, mail = Store("watched-payments", [Paid], partitions=1), Subscription("mail")

@mail.on(Paid)
async def send(recorded):
    pass
"""
RULES = """
import msgspec

print("VERSION of the rules")

class Paid(msgspec.Struct, tag="Paid"):
    cents: int
"""


@pytest.mark.slow
def test_a_terminal_shows_how_watch_rejects_a_mistake_and_applies_its_fix(tmp_path):
    section = '[subscriptions.mail]\nsubscription = "events:mail"\nstore = "events:store"'
    screen, terminal = pty.openpty()
    os.set_blocking(screen, False)
    shown = bytearray()

    def shows(pattern):
        with suppress(BlockingIOError):
            shown.extend(os.read(screen, 1 << 16))
        text = re.sub(r"\x1b\[[0-9;?]*\w", "", shown.decode(errors="replace"))
        project.output_path.write_text(text)  # for the message of a failure
        return re.search(pattern, text)

    with ThreadedBroker(tmp_path / "broker") as broker, open(screen, "rb"), open(terminal, "wb"):
        project = Project(tmp_path, f'bootstrap = "{broker.bootstrap}"\n{section}', events=WATCHED, rules=RULES)
        with project.cleaned_up():
            project.launch("--watch", stdout=terminal, TERM="xterm", COLUMNS="160", LINES="40")
            project.wait_for(lambda: shows(r"\nsubscriptions.mail +running"), "table")
            first = project.pid_of("subscriptions.mail")
            (tmp_path / "rules.py").write_text("Paid = (")
            project.wait_for(lambda: shows("rules.py, line 1: SyntaxError"), "error")
            assert project.pid_of("subscriptions.mail") == first
            (tmp_path / "rules.py").write_text(RULES.replace("VERSION", "new version"))
            project.wait_for(lambda: shows("new version of the rules"), "import")
            project.wait_for(lambda: shows("") and first not in project.processes(), "restart")
            project.process.terminate()
            project.wait_for(lambda: shows(r"\nstopped"), "end", while_running=False)
            assert project.process.wait(PATIENCE_S) == 0


def test_a_secured_platform_requires_logins_everywhere_and_shows_no_secret(tmp_path):
    site = Site(tmp_path / "tls")
    certificate = f'certificate = "{site.broker}"'
    project = Project(
        tmp_path,
        f"""acls = ["allow User:reader describe on topic prefixed other"]
        {BROKER.replace('"127.0.0.1:0"', '"SASL_SSL://127.0.0.1:0"')}
        "ssl.keystore.type" = "PEM"
        "ssl.keystore.location" = "{site.broker}"
        "sasl.enabled.mechanisms" = ["PLAIN", "SCRAM-SHA-512"]
        "listener.name.sasl_ssl.plain.sasl.jaas.config" = '''
        org.apache.kafka.common.security.plain.PlainLoginModule required user_admin="${{env:ADMIN}}";'''
        "authorizer.class.name" = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
        "super.users" = "User:admin"
        [client]
        "ssl.ca.location" = "tls/ca.pem"
        "sasl.mechanism" = "PLAIN"
        "sasl.username" = "admin"
        "sasl.password" = "${{env:ADMIN}}"
        [users.reader]
        password = {{generate = "reader.password"}}
        [registry]
        listener = 0
        {certificate}
        [connect]
        listener = 0
        "offset.storage.partitions" = 1
        {certificate}
        {FILE_SOURCE}
        "value.converter" = "io.confluent.connect.avro.AvroConverter"
        """,
    )
    project.append(10)
    with project.cleaned_up():
        project.start(ADMIN="top-s3cret")
        assert project.output.count("ready") == 1, "scripts wait for this word"
        addresses = project.addresses
        tls = ssl.create_default_context(cafile=site.ca)
        with pytest.raises(urllib.error.HTTPError, match="401") as raised:
            get(f"{addresses['connect']}/connectors", tls)
        raised.value.close()
        subjects = f"{addresses['registry']}/subjects"
        project.wait_for(lambda: "logs-value" in get(subjects, tls, "admin:top-s3cret"), "schema")
        reader = f"reader:{(tmp_path / 'reader.password').read_text().strip()}"
        assert get(f"{addresses['connect']}/connectors", tls, reader) == "[]"
        assert "top-s3cret" not in str(project.processes())
        with chdir(tmp_path / "logs"):  # commands get the login, and the path of the CA, from `up`
            for command, shown in {"topic": "logs", "schema": "logs-value", "connector": "files"}.items():
                assert shown in run_in_process([command, "list"], clean_environment())[1]
            report = json.loads(run_in_process(["status", "--output=json"], clean_environment())[1])
            assert {"connectors.files"} < {row["part"] for row in report["parts"]}
        assert project.stop() == 0
    assert "still under way" not in project.output
    assert project.processes() == {}
    written = [project.output_path, *(path for path in (tmp_path / ".moldau").rglob("*") if path.is_file())]
    assert [path for path in written if b"top-s3cret" in path.read_bytes()] == []


@pytest.mark.prove  # test_layers.py runs the parts on Apache Kafka
def test_the_same_file_runs_on_apache_kafka(tmp_path, apache_kafka):
    def own(text):
        return text.replace('"logs"', '"up-logs"').replace("topics.logs", "topics.up-logs").replace('"errors"', '"up"')

    project = Project(tmp_path, f'{BROKER}{own(PIPELINE)}"table.name.format" = "errors"', jobs=own(PROGRAM))
    project.append(50)
    assert project.run("--once", f"--set=bootstrap={apache_kafka.bootstrap}") == 0, project.output
    assert project.stored() == list(range(50))
    assert not (tmp_path / "data").exists()


def get(url, tls=None, login=""):
    headers = {"Authorization": f"Basic {b64encode(login.encode()).decode()}"} if login else {}
    with urllib.request.urlopen(urllib.request.Request(url, headers=headers), context=tls, timeout=30) as response:
        return response.read().decode()
