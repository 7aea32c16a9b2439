"""Observes the default of every setting.

No public interface lists them all, so this probe reads the tables that declare them. If you move a table, import it
from either place until the next release. Where a default is computed from None, only the other probes see its effect.
"""

from dataclasses import asdict

from moldau.cli.broker.serve import DEVELOPMENT
from moldau.cli.common.data_dir import default_data_dir
from moldau.cli.common.options import DEFAULT_BOOTSTRAP
from moldau.cli.common.platform_file import SupervisorConfig, parse_platform
from moldau.cli.diagnostics import check
from moldau.cli.platform.wiring import wire
from moldau.cli.services import connector, schema
from moldau.connect.runtime import plugins
from moldau.connect.runtime.api.component_plugins import components
from moldau.connect.runtime.config import SinkSettings, SourceSettings
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.connect.settings import Secret, declared
from moldau.connect.transforms.registry import STEP_SETTINGS
from moldau.core.base.options import table
from moldau.core.config.node_config import options as broker_options
from moldau.core.metadata.configs.config_records import topic_options
from moldau.core.metadata.configs.resource_configs import client_metrics_options, group_options
from moldau.core.protocol.mirrors import MirrorConfig
from moldau.eventstore.subscriptions.options import Options as SubscriptionOptions
from moldau.serialization.settings import SerializerSettings
from moldau.streams.dsl import async_steps
from moldau.streams.runtime.config import StreamsConfig


def option_defaults(options):
    return {key: option.default for key, option in sorted(options.items())}


def setting_defaults(settings):
    defaults = {name: "<required>" if setting.required else setting.default for name, setting in settings.items()}
    return {name: default.value if isinstance(default, Secret) else default for name, default in defaults.items()}


class FreePorts:
    """Gives each part of a platform its default port, without opening a socket."""

    def reserve(self, owner, host, port, default=0, following=0):
        return default


def platform_defaults():
    document = {section: {} for section in ("broker", "registry", "connect", "console", "sql")}
    document["services"] = {"web": {"command": ["python"]}}
    file = parse_platform("platform.toml", document, [], {})
    platform = wire(file, FreePorts())
    return {
        "state": str(file.state),
        "listeners": {str(name): spec.listener for name, spec in platform.specs.items()},
        "variables of services": platform.specs["services.web"].environment,
        "broker": DEVELOPMENT,
        "up": option_defaults(table(SupervisorConfig)),
    }


def observe():
    return {
        "broker": option_defaults(broker_options()),
        "topic": option_defaults(topic_options()),
        "group": option_defaults(group_options()),
        "client metrics": option_defaults(client_metrics_options()),
        "mirror": option_defaults(table(MirrorConfig)),
        "stream program": option_defaults(table(StreamsConfig)),
        "async step": {"concurrency": async_steps.CONCURRENCY, "timeout": str(async_steps.TIMEOUT)},
        "serializer": option_defaults(table(SerializerSettings)),
        "subscription": asdict(SubscriptionOptions()),
        "platform file": platform_defaults(),
        "command line": {
            "--bootstrap": DEFAULT_BOOTSTRAP,
            "--connect": connector.DEFAULT_URL,
            "--registry": schema.DEFAULT_URL,
            "--data-dir": default_data_dir(),
            "check": check.DEFAULT,
        },
        "worker": setting_defaults(declared(WorkerSettings)),
        "any source": setting_defaults(declared(SourceSettings)),
        "any sink": setting_defaults(declared(SinkSettings)),
        "any transform": setting_defaults(STEP_SETTINGS),
        "connector aliases": {alias: plugin.name for plugin in plugins.BUILT_IN for alias in plugin.aliases},
        **{plugin.name: setting_defaults(declared(plugins.find(plugin.name))) for plugin in plugins.BUILT_IN},
        **{f"{plugin.type} {plugin.name}": setting_defaults(plugin.settings) for plugin in components()},
    }
