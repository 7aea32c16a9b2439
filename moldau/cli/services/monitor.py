"""`moldau monitor`: export the health of connectors and programs that do not run under `moldau up`."""

from __future__ import annotations

import time
from contextlib import closing
from typing import TYPE_CHECKING, Any

import click

from moldau.cli.common.login_watch import end_on_tenant_change
from moldau.cli.common.options import connection_options
from moldau.cli.common.output import message
from moldau.cli.common.part_log import start_part_log
from moldau.cli.common.part_options import part_address, part_option, watch_options
from moldau.worker.log_setup import set_up_logging

if TYPE_CHECKING:
    from moldau.client.config import Connection


@click.command()
@click.option("--listen", default="127.0.0.1:9645", show_default=True, metavar="HOST:PORT", help="The listen address.")
@click.option("--errors", is_flag=True, help="Put each part's last error into the metrics. It may quote a record.")
@watch_options
@part_option("subscription", "a subscription")
@connection_options
def monitor(connection: Connection, listen: str, errors: bool, **options: Any) -> None:
    """Watch a cluster's groups, mirrors, connectors and programs, and serve their health as /metrics.

    It logs each part that becomes blocked or degraded, or recovers. Give it the URL of every worker and program,
    because consumer groups alone reveal no errors, and sources and projections have no group. The metrics need no
    login. `moldau up` already monitors its own parts.

    \b
    Example:
      moldau monitor -b localhost:9092 --connect http://localhost:8083 --listen 0.0.0.0:9645
    """
    from moldau.cli.common.readiness import notify_ready
    from moldau.cli.services.health_export import HealthExporter, pause_s
    from moldau.client.pipeline.failed_feeds import write_failed_feeds
    from moldau.client.pipeline.model import NodeKind, PipelineError, PipelineNode
    from moldau.client.pipeline.monitor import PipelineMonitor
    from moldau.worker.shutdown import ShutdownFlag, shutdown_on_signals

    start_part_log()
    set_up_logging()
    programs, projections, subscriptions = (
        [part_address(f"--{kind}", text) for text in options[f"{kind}s"]]
        for kind in ("program", "projection", "subscription")
    )
    timeout_ms = int(options["health_timeout"] * 1000)
    pipeline = PipelineMonitor(
        connection, options["connect"], programs, projections, subscriptions, health_timeout_ms=timeout_ms
    )
    exporter = HealthExporter(message, with_errors=errors)
    stopping = ShutdownFlag()
    end_on_tenant_change(connection)
    problems: tuple[str, ...] = ()
    with closing(pipeline), shutdown_on_signals(stopping), exporter.serving(listen, "--listen"):
        notify_ready()
        while not stopping.is_requested:
            began_s = time.monotonic()
            # Report the monitor's own health too. Otherwise nothing would show that it cannot read the cluster or the
            # worker.
            causes = tuple(map(PipelineError, problems))
            own_node = PipelineNode(NodeKind.SERVICE, "monitor", errors=causes, is_waiting=bool(problems))
            graph = pipeline.sample([own_node])
            exporter.update(graph)
            write_failed_feeds(graph)
            problems = graph.problems
            stopping.wait(pause_s(timeout_ms, time.monotonic() - began_s))
