"""`moldau serve`: collect the settings from all sources, then run the broker."""

from __future__ import annotations

import gc
import os
from collections.abc import Mapping
from functools import partial
from typing import Any

import click

from moldau.cli.broker import container as container_mode
from moldau.cli.common.data_dir import check_data_dir, data_dir_option, default_data_dir
from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.option_kinds import pairs_option, repeated_option
from moldau.cli.common.output import message
from moldau.core.base.log_format import json_line
from moldau.core.config.sources import LoadedSettings, RawSetting, load

# The default settings for --dev. Settings from any other source override them.
DEVELOPMENT = {"group.initial.rebalance.delay.ms": "0"}


@click.command()
@data_dir_option
@repeated_option(
    "--listener",
    "listeners",
    metavar="HOST:PORT",
    help="The listen address; may be repeated as NAME://HOST:PORT.  [default: 127.0.0.1:9092]",
)
@repeated_option(
    "-c",
    "--config",
    "files",
    metavar="FILE",
    help="A server.properties or .toml file; may be repeated, and the last one wins.",
)
@pairs_option("-X", "overrides", help="Set a broker config, by its Kafka name.")
@click.option(
    "--brokers",
    type=click.IntRange(1),
    metavar="N",
    help="Run a cluster of N brokers on this machine, to use several cores.",
)
@click.option("--join", metavar="HOST:PORT", help="Add this node to the cluster of these brokers.")
@click.option("--profile", metavar="NAME", help="With --join: a connection profile for TLS and login.")
@click.option("--command-config", metavar="FILE", help="With --join: a file with client settings for TLS and login.")
@click.option("--dev", is_flag=True, help="Development mode: consumer groups start without the initial delay.")
@click.option(
    "--container", is_flag=True, help="Behave like Apache Kafka's container image, and listen on all addresses."
)
@click.option("--list-settings", is_flag=True, help="Print every setting with its default and description, then exit.")
def serve(
    *,
    list_settings: bool,
    brokers: int | None,
    join: str | None,
    profile: str | None,
    command_config: str | None,
    **options: Any,
) -> int:
    """Run a broker until SIGTERM or Ctrl-C.

    It prints a line with the word `ready` to standard error when it accepts connections.

    Settings have Kafka's names. In order of precedence they come from: -X and the other options, MOLDAU_... variables,
    KAFKA_... variables (as in Kafka's container image), the files of -c, and the set that `defaults` or
    MOLDAU_DEFAULTS names.

    After a clean shutdown the exit code is 0. The path of --data-dir cannot contain a comma; for several directories,
    set log.dirs.

    MOLDAU_NUM_PARTITIONS sets num.partitions, and MOLDAU_DURABILITY sets moldau.durability. In a KAFKA_... name, write
    a dot as _, an underscore as __ and a dash as ___. Values are read as in a properties file, with escapes. The
    variables that Kubernetes sets for a Service called moldau or kafka are ignored. --dev only changes a default.

    An unknown key or an invalid value stops the start. The following only cause warnings: a Kafka setting that Moldau
    does not use, an unknown KAFKA_... variable, and a key in server.properties that resembles no setting, such as a
    plug-in's.

    config.providers takes values from other files and variables, as in Kafka. In TOML, quote a key if another key is
    its prefix, as with "max.connections.per.ip" beside max.connections.

    --join takes a free node id, the cluster id, the controllers and the security settings from a running cluster. Your
    own settings take precedence; repeat them at each start. The cluster's settings are stored in the data directory, so
    the same command restarts the node while others are down. The node needs every listener that the other brokers have;
    a --listener without a name is the inter-broker listener. If the node has the controller listener at its first
    start, it becomes a voter.

    Brokers do not reveal secrets, and --join stores none. Give them as settings at each start. Without a JAAS setting,
    the node logs in to other nodes with the login of --profile or --command-config. Key and trust stores are expected
    at the same paths as on the other nodes, unless you set them.

    \b
    Examples:
      moldau serve
      moldau serve --data-dir /var/lib/moldau --listener 0.0.0.0:9092 -X advertised.listeners=PLAINTEXT://host:9092
      KAFKA_NUM_PARTITIONS=4 moldau serve -c server.properties
      moldau serve --join a:9092 --data-dir /var/lib/moldau --listener d:9092 --listener CONTROLLER://d:9093
    """
    if list_settings:
        _show_settings()
        return Exit.OK
    gc.disable()  # the imports create no garbage, and collecting would cost a tenth of the startup time
    from moldau.core.server.process import runner

    gc.enable()
    if join is not None:
        if brokers is not None or not join:
            raise CliError("--join needs HOST:PORT, and cannot be combined with --brokers", code=Exit.USAGE)
        return _serve_joined(join, profile, command_config, options)
    if profile or command_config:
        raise CliError("--profile and --command-config need --join", code=Exit.USAGE)
    settings = load_settings(**options)
    _warn(settings, *settings.warnings)
    return runner.serve(settings.values) if brokers is None else runner.serve_multi_broker(settings.values, brokers)


def _serve_joined(bootstrap: str, profile: str | None, command_config: str | None, options: Mapping[str, Any]) -> int:
    """Run a node that joins an existing cluster.

    If another new node takes its id first, retry with a new id, unless the user has set node.id.
    """
    from moldau.cli.broker.serve_join import JoiningNode, join_connection
    from moldau.core.server.cluster.join_state import NodeIdTaken
    from moldau.core.server.process import runner

    explicit = _merge_sources(**options)
    connection = join_connection(bootstrap, profile, command_config)
    node = JoiningNode(connection, explicit.values, partial(_warn, explicit), partial(_inform, explicit))
    environment = dict(os.environ)
    while True:
        settings = load_settings(**options, derived=node.settings())
        _warn(settings, *settings.warnings)
        node.check_listeners(settings.values)
        node.prepare()
        try:
            return runner.serve(settings.values)
        except NodeIdTaken as error:
            if "node.id" in explicit.values:
                raise
            _warn(settings, f"{error}: choosing another one")
            node.give_up_id(int(settings.values["node.id"]))
            os.environ.update(environment)  # restore systemd's variables, which the failed start removed


def _warn(settings: LoadedSettings, *warnings: str) -> None:
    """Print warnings in the log format that the settings select."""
    as_json = settings.values.get("moldau.log.format") == "json"
    for warning in warnings:
        message(json_line("WARN", warning) if as_json else f"warning: {warning}")


def _inform(settings: LoadedSettings, notice: str) -> None:
    """Print a notice in the log format that the settings select."""
    message(json_line("INFO", notice) if settings.values.get("moldau.log.format") == "json" else notice)


def load_settings(**sources: Any) -> LoadedSettings:
    """Merge all sources of broker settings. Raise ConfigError if the result is invalid."""
    from moldau.core.config.node_config import config_warnings, parse_node_config

    settings = _merge_sources(**sources)
    settings.warnings.extend(config_warnings(parse_node_config(settings.values)))
    return settings


def stored_join_settings(profile: str | None, command_config: str | None, **sources: Any) -> dict[str, str]:
    """Return the settings that an earlier `serve --join` stored in this node's directory, if any."""
    from moldau.cli.broker.serve_join import join_connection, joined_settings
    from moldau.core.base.files import OsFiles
    from moldau.core.server.cluster.join_state import read_joined

    explicit = _merge_sources(**sources).values
    directory = explicit.get("metadata.log.dir") or explicit["log.dirs"].split(",")[0].strip()
    state = read_joined(OsFiles(), directory)
    return {} if state is None else joined_settings(state, explicit, join_connection("", profile, command_config))


def _merge_sources(
    *,
    data_dir: str | None,
    listeners: tuple[str, ...],
    files: tuple[str, ...],
    overrides: tuple[tuple[str, str], ...],
    dev: bool,
    container: bool = False,
    offline: bool = False,
    derived: Mapping[str, str] = {},
) -> LoadedSettings:
    """Merge the broker settings from options, environment variables and files.

    `derived` has the settings that --join took from the cluster; all other sources override them. Raise ConfigError for
    an invalid setting.
    """
    from moldau.core.config.node_config import options
    from moldau.core.server.cluster.join_security import inter_broker_name

    flags = {key: RawSetting(text, f"-X {key}") for key, text in overrides}
    if listeners:
        name = inter_broker_name(derived)
        flags["listeners"] = RawSetting(",".join(_endpoint(text, name) for text in listeners), "--listener")
    # -X log.dirs takes precedence over `data_dir`, because `data_dir` may come from MOLDAU_DATA_DIR.
    if data_dir is not None and "log.dirs" not in flags:
        check_data_dir(data_dir)
        flags["log.dirs"] = RawSetting(data_dir, "--data-dir")
    mode = {**derived, **DEVELOPMENT} if dev else dict(derived)
    if container:
        mode |= container_mode.defaults(os.environ)
        files = container_mode.files(files)
    settings = load(options(), flags=flags, environment=os.environ, files=files, mode=mode, offline=offline)
    if "log.dirs" not in settings.values:
        check_data_dir(default_data_dir())
        settings.values["log.dirs"] = default_data_dir()
    return settings


def _show_settings() -> None:
    from moldau.core.config.node_config import options

    known = options()
    for key, option in sorted(known.items()):
        if option.internal:
            continue
        spelled_in_ms = key.endswith((".hours", ".minutes")) and f"{key.rpartition('.')[0]}.ms" in known
        if not spelled_in_ms:
            click.echo(f"{key}={option.text(option.default)}")
            click.echo(f"    {option.doc}" + ("" if option.acted_on else " (Accepted, not acted on yet.)"))


def _endpoint(text: str, default_name: str) -> str:
    """Expand a --listener value to NAME://HOST:PORT."""
    name, separator, address = text.rpartition("://")
    if not address.rpartition(":")[2].isdecimal():
        raise CliError(f"--listener {text}: expected HOST:PORT or NAME://HOST:PORT", code=Exit.USAGE)
    if ":" not in address:  # a port alone listens on loopback, like the default
        address = f"127.0.0.1:{address}"
    return f"{name if separator else default_name}://{address}"
