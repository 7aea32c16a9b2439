"""`moldau up` as users run it. tests/durability/layers/test_up_kill.py kills its processes."""

import json
import os
import pty
import re
import signal
import sqlite3
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from base64 import b64encode
from contextlib import chdir, closing

import pytest

from tests.support.apps.platform_project import BROKER, FILE_SOURCE, PATIENCE_S, PIPELINE, PROGRAM, Project
from tests.support.brokers.process import clean_environment
from tests.support.cli.in_process import run_in_process
from tests.support.security.certificates import Site

EVENTS = """
import asyncio, os
import msgspec
from sqlalchemy import Column, Integer, MetaData, Table
from moldau.eventstore import Projection, Store

class Paid(msgspec.Struct, tag="Paid"):
    cents: int

store = Store("payments", [Paid], bootstrap_servers=os.environ["MOLDAU_BOOTSTRAP"])
table = Table("payments", MetaData(), Column("cents", Integer))
view = Projection("payments", [table])

@view.on(Paid)
def paid(database, recorded):
    database.execute(table.insert().values(cents=recorded.event.cents))

async def main():
    async with store:
        await store.append("ann", [Paid(5), Paid(7)], expected=0)

if __name__ == "__main__":
    asyncio.run(main())
"""
PROJECTION = """
[projections.payments]
projection = "events:view"
store = "events:store"
database = "sqlite:///views.db"

[services.pay]
command = ["python", "events.py"]
once = true
"""


@pytest.mark.large
def test_every_mistake_is_reported_and_nothing_starts(tmp_path):
    project = Project(
        tmp_path,
        f"""{BROKER}"num.partitons" = 3
        [registry]
        listener = 0
        max-json-depth = 5
        [connect]
        listener = 0
        {FILE_SOURCE.replace("auto", "other")}
        [console]
        listener = 0
        idel = 5
        [streams.broken]
        app = "broken:app"
        [streams.settings]
        app = "jobs:app"
        "comit.interval.ms" = 5
        [services.load]
        command = "no-such-program"
        """,
        broken="import os\n1 / 0",
        jobs=PROGRAM,
    )
    assert project.run() == 2
    lines = project.output.splitlines()
    assert [re.search(r"platform.toml: (\S+):", line)[1] for line in lines] == [
        *("broker.num.partitons", "registry.max-json-depth", "connectors.files.parser", "streams.broken.app"),
        *("streams.settings.comit.interval.ms", "console.idel", "services.load.command"),
    ]
    assert "broken.py, line 2: ZeroDivisionError" in lines[3]
    assert not (tmp_path / "data").exists()
    assert project.processes() == {}


def test_a_module_whose_import_blocks_is_reported(tmp_path):
    platform = 'bootstrap = "127.0.0.1:1"\n[up]\n"start.timeout.ms" = 200\n[streams.stuck]\napp = "stuck:app"'
    project = Project(tmp_path, platform, stuck="import time\ntime.sleep(1000)")
    assert project.run() == 2
    assert "streams.stuck: its code was not imported within start.timeout.ms" in project.output
    assert project.processes() == {}


@pytest.mark.large
def test_once_runs_all_stages_in_the_order_of_the_flow(tmp_path):
    # The last program is the first in the file, and reads a topic that it writes itself.
    relay = PROGRAM.replace('App("errors")', 'App("relay")').replace('"logs"', '"found"').replace('"errors"', '"again"')
    project = Project(
        tmp_path,
        f'{BROKER}[console]\n[streams.relay]\napp = "relay:app"\n{PIPELINE}{PROJECTION}',
        jobs=PROGRAM.replace('to("errors")', 'to("found")'),
        relay=relay + 'app.stream("again", value=Line).to("errors")',
        events=EVENTS,
    )
    project.append(500)
    assert project.run("--once") == 0, project.output
    assert project.stored() == list(range(500))
    assert "files: records written 1000, skipped 0" in project.output
    assert "database: records written 500, skipped 0" in project.output
    assert ": events read 2\n" in project.output
    assert project.query("views.db", "select cents from payments") == [(5,), (7,)]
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


@pytest.mark.prove  # the next test stops another kind of stage
@pytest.mark.parametrize(("processes", "stopped"), [(1, "part_main"), (2, "stream_child")])
def test_once_runs_a_stage_again_that_a_signal_has_stopped(tmp_path, processes, stopped):
    program = PROGRAM.replace(".filter(", ".filter(lambda _: stop_first_run()).filter(")
    pipeline = PIPELINE.replace('"jobs:app"', f'"jobs:app"\nprocesses = {processes}')
    project = Project(tmp_path, BROKER + pipeline, jobs=STOPS_ITSELF + program)
    project.append(1500)
    assert project.run("--once", STOPPED=stopped) == 0, project.output
    assert "streams.errors has ended: stopped by a signal" in project.output
    assert project.stored() == list(range(1500))


@pytest.mark.large
def test_once_runs_a_sink_again_that_a_signal_has_stopped(tmp_path):
    project = Project(tmp_path, BROKER + PIPELINE, jobs=PROGRAM)
    project.append(10)
    with project.cleaned_up():
        with closing(sqlite3.connect(tmp_path / "errors.db")) as database:
            database.execute("begin exclusive")  # so that the sink cannot finish
            process = project.launch("--once")
            log = tmp_path / ".moldau" / "logs" / "connect.log"
            project.wait_for(lambda: log.exists() and "connectors: database" in log.read_text(), "start of the sink")
            os.kill(project.pid_of("connect"), signal.SIGTERM)
        assert process.wait(PATIENCE_S) == 0, project.output
    assert "connect (database) has ended: stopped by a signal" in project.output
    assert set(project.stored()) == set(range(10))


def test_once_fails_with_the_error_of_its_stage(tmp_path):
    project = Project(tmp_path, f'{BROKER}[streams.errors]\napp = "jobs:app"', jobs=PROGRAM)
    assert project.run("--once") == 1
    assert "error: streams.errors failed: topic logs does not exist" in project.output


@pytest.mark.large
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


@pytest.mark.large
def test_a_comma_in_the_project_s_path_does_not_split_the_data_directory(tmp_path):
    project = Project(tmp_path / "one, two", BROKER + "brokers = 2")
    assert project.run("--once") == 0, project.output
    found = sorted(str(each.parent.relative_to(tmp_path)) for each in tmp_path.rglob("meta.properties"))
    assert found == ["one, two/data", "one, two/data-2"]


@pytest.mark.large
def test_watch_restarts_what_has_changed_and_survives_mistakes(tmp_path):
    program = "from rules import WANTED\n" + PROGRAM.replace('"error"', "WANTED")
    project = Project(tmp_path, BROKER + PIPELINE, jobs=program, rules='WANTED = "other"')
    with project.cleaned_up():
        project.start("--watch")
        pids = {name: project.pid_of(name) for name in ("broker", "connect", "streams.errors")}

        (tmp_path / "rules.py").write_text("WANTED = (")
        project.wait_for(lambda: "rules.py, line 1: SyntaxError" in project.output, "error")
        (tmp_path / "platform.toml").write_text(BROKER + PIPELINE + "[topics")
        project.wait_for(lambda: project.output.count("the platform keeps running") == 2, "error")
        assert {name: project.pid_of(name) for name in pids} == pids

        (tmp_path / "rules.py").write_text('WANTED = "error"')
        added = '[topics.more]\n[services.hello]\ncommand = ["echo", "hello there"]'
        (tmp_path / "platform.toml").write_text(BROKER + PIPELINE + added)
        project.wait_for(lambda: "| hello there" in project.output, "new service")
        assert "+ topic more" in project.output
        assert [name for name in pids if project.pid_of(name) != pids[name]] == ["streams.errors"]
        project.append(10)
        project.wait_for(lambda: project.stored() == list(range(10)), "rows")
        assert project.stop(signal.SIGTERM) == 0


@pytest.mark.large
def test_a_terminal_shows_states_and_the_error_of_a_program_that_keeps_failing(tmp_path):
    program = PROGRAM.replace("severity: str", "severity: int").replace('"error"', "1")
    project = Project(tmp_path, f"{BROKER}[console]\nlistener = 0\n{PIPELINE}", jobs=program)
    project.append(1)
    screen, terminal = pty.openpty()
    os.set_blocking(screen, False)
    shown = bytearray()

    def shows(pattern):
        try:
            shown.extend(os.read(screen, 1 << 16))
        except BlockingIOError:
            pass
        text = re.sub(r"\x1b\[[0-9;?]*\w", "", shown.decode(errors="replace"))
        project.output_path.write_text(text)  # for the message of a failure
        return re.search(pattern, text)

    try:
        with project.cleaned_up():
            project.launch(stdout=terminal, TERM="xterm", COLUMNS="160", LINES="40")
            project.wait_for(lambda: shows(r"console\s+http://127.0.0.1:\d+,\s+broker\s+127"), "headline")
            project.wait_for(lambda: shows(r"\n  files +running .*FileStreamSource"), "source")
            project.wait_for(lambda: shows(r"\nstreams.errors +restarting +[\d.]* +[23] "), "lag")  # with the marker
            project.wait_for(lambda: shows(r"\nstreams.errors: .*offset 0"), "error")
            project.process.send_signal(signal.SIGINT)
            project.wait_for(lambda: shows(r"\nstopped"), "end", while_running=False)
    finally:
        os.close(screen)
        os.close(terminal)


@pytest.mark.large
def test_without_a_file_the_servers_start_with_defaults(tmp_path):
    environment = {**clean_environment(), "XDG_DATA_HOME": str(tmp_path), "XDG_STATE_HOME": str(tmp_path / "state")}
    ports = [f"--set={name}.listener=0" for name in ("broker", "registry", "connect", "console")]
    command = [sys.executable, "-m", "moldau", "up", *ports]
    with subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert any(line.startswith("ready") for line in process.stdout)
            addresses = json.loads((tmp_path / "state/moldau/up/addresses.json").read_text())
            assert get(f"{addresses['registry']}/subjects") == "[]"
            assert get(f"{addresses['connect']}/connectors") == "[]"
            assert "Connectors" in get(addresses["console"])
        finally:
            process.terminate()
    assert process.returncode == 0
    assert (tmp_path / "moldau" / "meta.properties").exists()


@pytest.mark.large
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
        {PIPELINE.replace("[connect]", f"[connect]{os.linesep}{certificate}")}
        "value.converter" = "io.confluent.connect.avro.AvroConverter"
        """,
        jobs=PROGRAM.replace('.to("errors")', '.to("errors", format="avro")'),
    )
    project.append(10)
    with project.cleaned_up():
        project.start(ADMIN="top-s3cret")
        project.wait_for(lambda: project.stored() == list(range(10)), "rows")
        addresses, tls = project.addresses, ssl.create_default_context(cafile=site.ca)
        for url in (f"{addresses['connect']}/connectors", f"{addresses['streams.errors']}/tables/none"):
            with pytest.raises(urllib.error.HTTPError, match="401") as raised:
                get(url, tls)
            raised.value.close()
        assert get(f"{addresses['registry']}/subjects", tls, "admin:top-s3cret") == '["errors-value"]'
        reader = f"reader:{(tmp_path / 'reader.password').read_text().strip()}"
        assert get(f"{addresses['connect']}/connectors", tls, reader) == "[]"
        assert "top-s3cret" not in str(project.processes())
        with chdir(tmp_path / "logs"):  # commands get the login, and the path of the CA, from `up`
            for command, shown in {"topic": "errors", "schema": "errors-value", "connector": "database"}.items():
                assert shown in run_in_process([command, "list"], clean_environment())[1]
            report = json.loads(run_in_process(["status", "--output=json"], clean_environment())[1])
            assert {"connectors.files", "streams.errors"} < {row["part"] for row in report["parts"]}
        assert project.stop() == 0
    assert "still under way" not in project.output
    written = [project.output_path, *(path for path in (tmp_path / ".moldau").rglob("*") if path.is_file())]
    assert [path for path in written if b"top-s3cret" in path.read_bytes()] == []


@pytest.mark.external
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
