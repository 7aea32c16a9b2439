"""`moldau cluster alter`: change the dynamic configs of one broker, or the cluster-wide defaults."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Any

import click

from moldau.cli.cluster.node_membership import NODE_ID
from moldau.cli.common.errors import CliError, Exit, usage_errors
from moldau.cli.common.option_kinds import file_option, pairs_option, repeated_option
from moldau.cli.common.options import connection_options_without_x, output_option
from moldau.cli.common.output import emit_rows, message
from moldau.client.admin.configs import alter_broker_configs, describe_broker_configs
from moldau.client.admin.propagation import read_until
from moldau.client.config import Connection, properties_text
from moldau.client.errors import Unreachable
from moldau.client.model import ConfigDescription
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.reassignment.throttle import RATES
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.base.properties import parse_properties

HIDDEN = "[hidden]"
OWN = "DYNAMIC_BROKER_CONFIG"
CLUSTER_WIDE = "DYNAMIC_DEFAULT_BROKER_CONFIG"
# Do not warn that these settings are unknown. They are valid, but brokers list them only once they are set.
_UNLISTED = ("listener.name.", *RATES, "replica.alter.log.dirs.io.max.bytes.per.second")
# How long to wait for a broker to report a new value. The time is short because the wait may never succeed: a broker
# may report the value in a normalized form that does not match.
_PROPAGATION_S = 2.0


@click.command()
@click.argument("node", type=NODE_ID, required=False)
@click.option("--default", is_flag=True, help="Change the default for all brokers instead of one broker.")
@pairs_option("-X", "--set", "pairs", help="Set a config.")
@repeated_option("--reset", "removing", metavar="KEY", help="Remove a dynamic config.")
@file_option("--from-file", "file", help="Set all configs in a properties file. Use this for passwords.")
@click.option("--dry-run", is_flag=True, help="Validate the request and change nothing.")
@connection_options_without_x
@output_option
def alter(connection: Connection, output: str, node: int | None, **options: Any) -> None:
    """Change dynamic broker configs.

    Changes broker NODE, or with --default the default for all brokers. No restart is needed.

    Changes are stored in the cluster metadata and override the broker's file. The default also applies to brokers that
    join later, and a broker's own value overrides it. --from-file keeps passwords off the command line. Brokers accept
    unknown names, so the command warns about them.

    \b
    Examples:
      moldau cluster alter --default --set min.insync.replicas=2
      moldau cluster alter 1 --reset log.retention.ms
    """
    if options["default"] == (node is not None):
        raise CliError("name either a broker or --default", code=Exit.USAGE, hint="`moldau cluster brokers` lists them")
    setting, removing = _changes(options["file"], options["pairs"], options["removing"])
    with BrokerPool(connection) as brokers:
        if node is not None and node not in brokers.nodes():
            hint = "`moldau cluster brokers` lists the running brokers"
            raise CliError(f"broker {node} is not running", code=Exit.NOT_FOUND, hint=hint)
        before = _broker_configs(brokers, brokers.nodes() if node is None else [node])
        try:
            alter_broker_configs(brokers, node, setting, removing, validate_only=options["dry_run"])
        except KafkaError as error:
            if error.code not in (ErrorCode.INVALID_CONFIG, ErrorCode.INVALID_REQUEST):
                raise
            raise CliError(error.message or error.code.name, code=Exit.USAGE) from None
        if before and not options["dry_run"]:
            _wait_until_applied(brokers, node, setting, removing)
    public = {name for configs in before.values() for name, entry in configs.items() if not entry.sensitive}.union(
        RATES
    )
    values = {name: value if name in public else HIDDEN for name, value in setting.items()} | dict.fromkeys(removing)
    rows = [{"broker": "default" if node is None else node, "name": name, "value": values[name]} for name in values]
    emit_rows(output, ("name", "value", "broker"), rows)
    _warn(before, values, cluster_wide=node is None)
    if options["dry_run"]:
        message("nothing was changed")


def cluster_defaults(connection: Connection) -> list[dict[str, Any]]:
    """Return the cluster-wide default configs as rows for `cluster config --default`."""
    with BrokerPool(connection) as brokers:
        entries = describe_broker_configs(brokers, None)
    return [
        {"broker": "default", "name": entry.name, "value": entry.value, "source": entry.source} for entry in entries
    ]


def _changes(
    file: str | None, pairs: tuple[tuple[str, str], ...], removing: tuple[str, ...]
) -> tuple[dict[str, str], list[str]]:
    """Return the configs to set and the names to reset, from the options of `cluster alter`."""
    with usage_errors(file or ""):
        setting = parse_properties(properties_text(file))
    setting.update(pairs)
    if not setting and not removing:
        raise CliError("give --set KEY=VALUE, --reset KEY or a file with settings", code=Exit.USAGE)
    if both := setting.keys() & removing:
        raise CliError(f"{min(both)} is both set and reset", code=Exit.USAGE)
    return setting, list(dict.fromkeys(removing))


def _broker_configs(brokers: BrokerPool, ids: Collection[int]) -> dict[int, dict[str, ConfigDescription]]:
    """Return the configs of each broker. Unreachable brokers are skipped, so they do not block a change."""
    configs = {}
    for id in sorted(ids):
        with suppress(Unreachable):
            configs[id] = {entry.name: entry for entry in describe_broker_configs(brokers, id)}
    return configs


def _wait_until_applied(brokers: BrokerPool, node: int | None, setting: dict[str, str], removing: list[str]) -> None:
    """Wait briefly until the broker reports a config change, so that a following `cluster config` shows it."""
    source = CLUSTER_WIDE if node is None else OWN

    def is_applied(settings: list[ConfigDescription]) -> bool:
        now = {entry.name: entry.value for entry in settings if entry.source == source}
        return not now.keys() & removing and all(now.get(name, "") in (value, None) for name, value in setting.items())

    read_until(lambda: describe_broker_configs(brokers, node), is_applied, _PROPAGATION_S)


def _warn(before: dict[int, dict[str, ConfigDescription]], names: Collection[str], *, cluster_wide: bool) -> None:
    """Warn about changes that brokers accept although they have no effect."""
    for name in names:
        entries = {id: settings[name] for id, settings in before.items() if name in settings}
        if before and not entries and not name.startswith(_UNLISTED):
            message(f"warning: no broker lists a setting {name}; check its spelling")
        for id, entry in entries.items():
            if cluster_wide and entry.source == OWN:
                message(f"warning: broker {id} keeps its own {name}; run `moldau cluster alter {id} --reset {name}`")
