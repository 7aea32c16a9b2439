"""`moldau quickstart`: wires up a broker, a file source for this machine's log files, and a group that counts lines."""

from __future__ import annotations

import shlex
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import TYPE_CHECKING, Any

import click

from moldau.cli.common.data_dir import check_data_dir, data_dir_option, default_data_dir
from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.invocation import command_prefix
from moldau.cli.common.options import output_option
from moldau.cli.common.output import emit_object, message, path_table, table
from moldau.cli.common.signals import deferred_interrupts, interrupted_by_signals
from moldau.connect.parsing.severity import SEVERITIES

if TYPE_CHECKING:
    from moldau.cli.quickstart.broker_process import QuickstartBroker
    from moldau.cli.quickstart.live_view import LiveView
    from moldau.cli.quickstart.pipeline import LogPipeline

DEFAULT_FOLDER = "/var/log"
TOPIC = "logs"

_WAIT_S = 0.05


@click.command()
@click.argument("paths", metavar="[PATH...]", nargs=-1, type=click.Path(exists=True))
@data_dir_option
@click.option("--once", is_flag=True, help="Process the existing lines, print a summary and exit.")
@click.option("-b", "--bootstrap", metavar="HOST:PORT", help="Use this cluster instead of starting a broker.")
@click.option("--topic", default=TOPIC, show_default=True, help="The topic for the log lines.")
@output_option
def quickstart(
    paths: tuple[str, ...], data_dir: str | None, once: bool, bootstrap: str | None, topic: str, output: str
) -> int:
    """Run a demo: start a broker, stream log files into a topic, and count their lines live.

    PATH is a file or directory. The default is the readable text files in /var/log and the broker's own log. Each
    record has its file as key, which keeps the lines in order. The next run resumes where this one stopped, even after
    a kill. A two-member consumer group counts the lines by source, severity and minute.

    Without a terminal, --once is implied. Exits with 6 if the numbers of lines read and counted differ.

    The demo needs no optional packages. To start your own project, use `moldau init`. A cluster that -b names must
    support transactions. The data directory also holds broker.log and the counts (quickstart.json). The topic stays
    available through `moldau serve`.

    Lines are committed together with their source offsets, which are in the topic quickstart-offsets. Your own
    consumers therefore need isolation.level=read_committed. Renamed and rotated files are recognized, and a truncated
    file counts as new. Binary and compressed files are skipped. Unread lines are lost if their file is deleted, or if
    rotation compresses it in a format other than gzip.

    A last line without a newline is read with --once, or when the file has not changed for a minute. CR LF and byte
    order marks are removed, and UTF-16 becomes UTF-8. A line over 512 KB becomes several records. A line is counted
    under the minute of its timestamp (ISO 8601, syslog, access logs, Apache, nginx, dpkg, apt or audit). Without a
    timestamp, its arrival time is used. Its severity comes from the syslog priority, the HTTP status, or a word such as
    ERROR.

    In the JSON summary, lines_read and lines_counted cover this run. caught_up counts the lines that a killed run had
    not counted, repeated counts redelivered records, and left_out lists skipped files with the reason.

    \b
    Examples:
      moldau quickstart
      moldau quickstart --once --output json /var/log/dpkg.log
    """
    from moldau.cli.quickstart.broker_process import LOG_NAME, PORT, QuickstartBroker
    from moldau.cli.quickstart.live_view import LiveView
    from moldau.cli.quickstart.pipeline import LogPipeline
    from moldau.client.config import with_hosts

    place = Path(data_dir or default_data_dir()).absolute()
    live = sys.stdout.isatty() and not once and output == "table"
    if bootstrap is None:
        check_data_dir(str(place))
    _make_data_dir(place)
    with interrupted_by_signals(), ExitStack() as running:
        broker = running.enter_context(closing(QuickstartBroker(place))) if bootstrap is None else None
        address = broker.address if broker else with_hosts(bootstrap or "")
        if has_moved := broker is not None and broker.port != PORT:
            message(f"Port {PORT} is taken: the broker is at {address}.")
        default_files = [DEFAULT_FOLDER, *([str(place / LOG_NAME)] if broker else [])]
        files = [str(Path(path).absolute()) for path in paths] or default_files
        with ExitStack() as counting:
            with deferred_interrupts():  # an interrupt in a librdkafka callback would be lost
                pipeline = counting.enter_context(closing(LogPipeline(address, topic, place, files, once=not live)))
                pipeline.start()
            if live:
                with closing(LiveView(pipeline, has_moved=has_moved)) as view, suppress(KeyboardInterrupt):
                    _follow(pipeline, broker, view)
            else:
                _follow(pipeline, broker, None)
            is_drained = pipeline.drain()
        summary = pipeline.summary()
        emit_object(output, summary, lambda: _summary_lines(summary, _width()))
        if broker:
            _print_next_steps(topic, place, live=live)
    return Exit.OK if is_drained and summary["lines_read"] == summary["lines_counted"] else Exit.CHECK_FAILED


def _follow(pipeline: LogPipeline, broker: QuickstartBroker | None, view: LiveView | None) -> None:
    """Run the pipeline to the end of its files, or with a live view until Ctrl-C. Raise any failure."""
    with deferred_interrupts() as let_through:
        while view or pipeline.is_reading:
            if view:
                view.refresh()
            time.sleep(_WAIT_S)
            if broker:
                broker.check()
            pipeline.serve()
            let_through()


def _make_data_dir(data_dir: Path) -> None:
    try:
        data_dir.mkdir(parents=True, exist_ok=True)
        TemporaryFile(dir=data_dir).close()
    except OSError as error:
        raise CliError(
            f"cannot write to {data_dir}: {error.strerror}", hint="--data-dir DIR selects another directory"
        ) from error


def _width() -> int | None:
    """Return the terminal's width, or None if standard output is not a terminal."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else None


def _summary_lines(summary: dict[str, Any], width: int | None) -> Iterator[str]:
    """Yield the summary as lines of text. If `width` is given, paths are shortened to fit it."""
    sources = summary["sources"]
    severities = [name for name in SEVERITIES if any(name in lines["severities"] for lines in sources.values())]
    rows = [
        {"source": source, "read": lines["read"], **{name: lines["severities"].get(name, 0) for name in severities}}
        for source, lines in sources.items()
    ]
    columns = ("source", "read", *severities)
    yield from table(columns, rows) if width is None else path_table(columns, rows, width)
    yield ""
    yield f"{summary['lines_read']} lines read, {summary['lines_counted']} counted, in {summary['seconds']} s"
    if summary["caught_up"]:
        yield f"{summary['caught_up']} lines of an earlier run counted as well"
    for path, reason in summary["left_out"].items():
        yield f"left out: {path} ({reason})"


def _print_next_steps(topic: str, data_dir: Path, *, live: bool) -> None:
    message(f"The lines are in topic {topic}. To serve them again:")
    message(f"  {command_prefix()} serve --data-dir {shlex.quote(str(data_dir))}")
    message(f"  {command_prefix()} consume {topic} -o -10")
    if not live:
        message("Run the quickstart in a terminal to see it live.")
