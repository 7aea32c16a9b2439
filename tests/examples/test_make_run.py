"""What `make run` starts, without a terminal."""

from __future__ import annotations

import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from urllib.request import urlopen

import psycopg
import pytest

from tests.support.brokers.process import clean_environment
from tests.support.cli.projects import free_ports, running, wait_until_records_move

pytestmark = pytest.mark.external

ROOT = Path(__file__).parents[2]
COMMAND = [sys.executable, "tools/run.py"]
PORTS = free_ports(ROOT / "examples" / "log_pipeline")
NODES = ["source:log-files", "program:log-counts", "sink:log-events-to-sql", "sink:log-counts-to-sql"]
# Older than the platform's own lines, out of order, and with fields that fit in no table.
ODD_LINES = b"""2031-01-01 00:00:00 ERROR from the future
1969-07-20 20:17:40 INFO before 1970
{"level": "warn", "msg": "one", "status": 200, "Status": "ok"}
{"level": "warn", "msg": "two", "status": {"code": 1}}
2001-02-03 04:05:06 ERROR bytes: \xff\x00\x1b[31m
"""


@pytest.mark.timeout(300)
def test_lines_move_on_a_quiet_machine_and_all_are_counted(tmp_path: Path) -> None:
    data = tmp_path / "data"
    log = tmp_path / "odd.log"
    log.write_bytes(ODD_LINES)
    files = f"--set=connectors.log-files.file={tmp_path}/missing,{log},{data}/logs"
    drain = "--set=up.drain.timeout.ms=60000"  # the counts below need a complete drain
    with running([*COMMAND, "300", *PORTS, files, drain], ROOT, data, {"PLATFORM_DATA": str(data)}) as addresses:
        wait_until_records_move(addresses, NODES)
        with urlopen(addresses["console"], timeout=60) as page:
            assert b"log-counts" in page.read()
        with psycopg.connect(f"{addresses['sql']}/moldau") as dashboard:
            query = 'SELECT count(*) FROM "log-events" WHERE file = %s'
            assert dashboard.execute(query, [str(log)]).fetchall() == [(5,)]
            assert dashboard.execute("SELECT 7 / 2").fetchall() == [(3,)]
            assert dashboard.execute('SELECT severity, count(*) FROM "log-events" GROUP BY ALL').fetchall()
    with closing(sqlite3.connect(data / "logs.db")) as database:
        by_file = dict(database.execute("select file, count(*) from log_events group by file"))
        ((counted,),) = database.execute("select sum(n) from log_counts")
    assert by_file[str(log)] == 5
    assert str(data / "logs" / "broker.log") in by_file
    assert counted == sum(by_file.values())


@pytest.mark.timeout(300)
def test_the_run_ends_by_itself_without_a_feedback_loop(tmp_path: Path) -> None:
    environment = {**clean_environment(), "PLATFORM_DATA": str(tmp_path)}
    command = [*COMMAND, "", *PORTS, f"--set=connectors.log-files.file={tmp_path}/logs"]
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=280)
    assert done.returncode == 0, done.stdout + done.stderr
    running_output = done.stdout.partition("\nstopping\n")[0]
    assert running_output.splitlines()[-1].startswith("ready: console http://")
    assert "records in the last" not in done.stdout
    # The broker writes a line a second. A feedback loop would write many more.
    assert sum(len(path.read_bytes().splitlines()) for path in (tmp_path / "logs").iterdir()) < 200


def test_the_time_of_a_slow_start_does_not_count() -> None:
    program = """if True:
        import signal, time
        from moldau.cli.common.readiness import notify_ready
        from tools.run import stop_after
        stop_after(0)
        time.sleep(0.5)  # the slow start
        print("started", flush=True)
        notify_ready()
        signal.pause()
    """
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, timeout=100)
    assert (done.stdout, done.returncode) == ("started\n", -signal.SIGTERM), done.stderr
