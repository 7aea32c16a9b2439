"""Runs rsyslog as the peer of the log rows: an input, optionally mmnormalize, and omkafka.

Its producer has the settings of our sources (lz4, acks=all), and its queues are sized for throughput.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.applications import running
from bench.sides import ClientFailed

# A syslog message as a JSON object with the fields of SyslogSource.
SYSLOG_JSON = """
template(name="record" type="list" option.jsonf="on") {
  property(outname="timestamp" name="timereported" dateFormat="rfc3339" format="jsonf")
  property(outname="severity" name="syslogseverity-text" format="jsonf")
  property(outname="message" name="msg" format="jsonf")
  property(outname="sender" name="fromhost-ip" format="jsonf")
  property(outname="host" name="hostname" format="jsonf")
  property(outname="app" name="app-name" format="jsonf")
  property(outname="pid" name="procid" format="jsonf")
  property(outname="facility" name="syslogfacility" format="jsonf")
}
"""
_NGINX_RULES = (
    "version=2\n"
    'rule=:%client:word% %ident:word% %user:word% [%time:char-to:]%] "%method:word% %path:word% '
    '%protocol:char-to:"%" %status:number% %bytes:number% "%referer:char-to:"%" "%agent:char-to:"%"\n'
)


def tcp_input(port: int) -> str:
    return f'module(load="imptcp")\ninput(type="imptcp" address="127.0.0.1" port="{port}")\n'


def file_input(path: Path) -> str:
    return f'module(load="imfile")\ninput(type="imfile" file="{path}" tag="file")\n'


def nginx_json(place: Path) -> str:
    """Parses lines of nginx's combined format. The record is a JSON object of their fields."""
    place.mkdir(parents=True, exist_ok=True)
    rules = place / "nginx.rules"
    rules.write_text(_NGINX_RULES)
    return (
        'module(load="mmnormalize")\n'
        'template(name="record" type="subtree" subtree="$!")\n'
        f'action(type="mmnormalize" rulebase="{rules}")\n'
    )


def kafka_output(bootstrap: str, topic: str) -> str:
    """Produces the template `record`."""
    settings = '"acks=all","compression.type=lz4","linger.ms=20","queue.buffering.max.messages=1000000"'
    return (
        'module(load="omkafka")\n'
        f'action(type="omkafka" broker=["{bootstrap}"] topic="{topic}" template="record" partitions.auto="on"\n'
        f'       confParam=[{settings}] action.resumeRetryCount="-1" action.resumeInterval="1")\n'
    )


@contextmanager
def rsyslog(place: Path, *parts: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run rsyslogd with these parts of a configuration. It keeps no state from an earlier run."""
    program = shutil.which("rsyslogd") or shutil.which("rsyslogd", path="/usr/sbin")
    if program is None:
        raise ClientFailed("rsyslogd is not installed; the Debian packages are rsyslog and rsyslog-kafka")
    state = place / "rsyslog-state"
    shutil.rmtree(state, ignore_errors=True)
    state.mkdir(parents=True)
    head = (
        f'global(workDirectory="{state}" net.enableDNS="off")\n'
        'main_queue(queue.size="200000" queue.dequeueBatchSize="4096" queue.timeoutEnqueue="600000")\n'
    )
    config = state / "rsyslog.conf"
    config.write_text(head + "".join(parts))
    with running([program, "-n", "-f", str(config), "-i", str(state / "pid")], state / "rsyslog.log") as process:
        yield process
