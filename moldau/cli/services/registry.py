"""`moldau registry`: run the schema registry."""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.login_watch import end_on_tenant_change
from moldau.cli.common.option_kinds import limit_option, repeated_option
from moldau.cli.common.options import connection_options
from moldau.cli.common.output import message
from moldau.cli.common.part_log import start_part_log
from moldau.cli.services.listener_options import certificate_option
from moldau.client.admin.propagation import retry_while
from moldau.client.errors import NotListening
from moldau.worker.log_setup import set_up_logging

if TYPE_CHECKING:
    from moldau.client.config import Connection


@click.command()
@click.option(
    "--listener", default="127.0.0.1:8081", show_default=True, metavar="HOST:PORT", help="The listen address."
)
@click.option(
    "--advertise",
    default="",
    metavar="URL",
    help="The URL at which other instances reach this one.  [default: the listener's address]",
)
@certificate_option
@repeated_option(
    "--name",
    "names",
    metavar="HOST",
    help="A host name that clients may use if the cluster has no authentication; may be repeated.",
)
@click.option("--topic", default="_schemas", show_default=True, help="The topic that stores the schemas.")
@click.option("--group", default="moldau-registry", show_default=True, help="The group that elects the leader.")
@limit_option(
    "--max-json-depth", click.IntRange(10, 250), 100, "The maximum nesting depth of a request's JSON.", metavar="N"
)
@limit_option(
    "--tenant-max-bytes",
    click.IntRange(0),
    16 << 20,
    "The maximum size of one tenant's schemas and settings.",
    metavar="N",
)
@limit_option(
    "--tenant-max-contexts", click.IntRange(1, 1000), 100, "The maximum number of one tenant's contexts.", metavar="N"
)
@connection_options
def registry(
    connection: Connection,
    listener: str,
    advertise: str,
    certificate: str,
    names: tuple[str, ...],
    topic: str,
    group: str,
    max_json_depth: int,
    tenant_max_bytes: int,
    tenant_max_contexts: int,
) -> int:
    """Run the schema registry until Ctrl-C or SIGTERM.

    Its REST API is compatible with Confluent's registry, so serializers, Kafka Connect and consoles work unchanged.
    Schemas are stored in the topic _schemas. With several instances, one leads. If the leader stops, another takes
    over.

    \b
    Example:
      moldau registry -b localhost:9092
    """
    from moldau.cli.common.readiness import notify_ready
    from moldau.core.base.memory import keep_freed_memory, reduce_gc_frequency
    from moldau.registry.server import RegistryServer, RegistrySettings, parse_listener
    from moldau.registry.tenants.decisions import TenantSchemaLimits
    from moldau.worker.listener import is_loopback
    from moldau.worker.shutdown import ShutdownFlag, shutdown_on_signals

    keep_freed_memory()
    reduce_gc_frequency()
    start_part_log()
    set_up_logging("moldau.registry")
    host, port = parse_listener(listener)
    if listener.startswith("https") and not certificate:
        raise CliError("https needs a key and a certificate", code=Exit.USAGE, hint="pass them with --certificate PATH")
    stopping = ShutdownFlag()
    end_on_tenant_change(connection)
    retry_while(NotListening, connection.check, connection.timeout_s, 0.5)  # the broker may still be starting
    limits = TenantSchemaLimits(tenant_max_bytes, tenant_max_contexts)
    settings = RegistrySettings(
        host, port, advertise.rstrip("/"), topic, group, names, certificate, max_json_depth, limits
    )
    try:
        running = RegistryServer(connection, settings)
    except OSError as error:
        raise CliError(
            f"the registry cannot listen on {listener}: {error.strerror or error}",
            hint="--listener HOST:PORT selects another address",
        ) from None
    with shutdown_on_signals(stopping), closing(running):
        running.start()
        notify_ready()
        message(f"the schema registry serves {running.url}; Ctrl-C stops it")
        if not running.asks_for_login and not is_loopback(host):
            message("warning: the cluster has no authentication: anyone who reaches this address can change schemas")
        while not stopping.wait(1.0):
            pass
    return Exit.OK
