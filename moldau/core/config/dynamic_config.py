"""Validates changes to dynamic broker settings, and applies the committed changes.

A component that keeps a config for longer than one request subscribes to `on_change`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence

from moldau.core.base.errors import ConfigError, ErrorCode, Refusal, invalid_request
from moldau.core.base.options import PER_BROKER, READ_ONLY, Option
from moldau.core.config import kafka_keys
from moldau.core.config.broker_config import cordon_problem
from moldau.core.config.node_config import NodeConfig, misplaced_setting_hint, parse_node_config
from moldau.core.config.tls_config import DYNAMIC_TLS_KEYS, LISTENER_PREFIX
from moldau.core.metadata.configs.config_alteration import AlterConfigOp, ConfigAlteration, apply_alteration
from moldau.core.metadata.configs.config_view import ConfigView
from moldau.core.metadata.image.metadata_image import CLUSTER_DEFAULT, MetadataImage, ResourceType
from moldau.core.replication.throttle import RATES

log = logging.getLogger("moldau.server")

SHOWN_MAX = 100
CORDONED = "cordoned.log.dirs"

# Called with the new configuration.
ConfigListener = Callable[[NodeConfig], None]
# Returns why the broker could not run with these settings, or None.
SettingsCheck = Callable[[Mapping[str, str]], str | None]


class DynamicBrokerConfig:
    """The current configuration: the static settings, overridden by the settings in the metadata."""

    def __init__(self, static: NodeConfig, view: ConfigView) -> None:
        self.current = static
        self.on_change: list[ConfigListener] = []
        self.view = view
        self._settings: Mapping[str, str] = static.given

    def image_changed(self, image: MetadataImage) -> None:
        """Apply this broker's dynamic settings from a newly committed image."""
        settings = self.view.settings(image)
        if settings is self._settings:
            return
        self._settings = settings
        try:
            configs = parse_node_config(settings)
        except ConfigError as error:
            log.error("cannot apply the dynamic settings: %s", error)
            return
        self.current = configs
        for listener in self.on_change:
            listener(configs)


def alteration_problem(
    image: MetadataImage,
    alteration: ConfigAlteration,
    options: Mapping[str, Option],
    node_id: int,
    log_dirs: Sequence[str] = (),
) -> Refusal | None:
    """Validate a change of broker settings. Return the error, worded as in Kafka, or None."""
    name = alteration.name
    if name != CLUSTER_DEFAULT and (refusal := node_problem(name, node_id)) is not None:
        return refusal
    for key, op, _ in alteration.changes:
        if op in (AlterConfigOp.APPEND, AlterConfigOp.SUBTRACT):
            option = options.get(key)
            if option is None and not kafka_keys.is_kafka_setting(key):
                return Refusal(ErrorCode.INVALID_CONFIG, f"Unknown config name: {key}")
            if option is None or option.kind != "LIST":
                text = f"Config value {AlterConfigOp(op).name.lower()} is not allowed for config key: {key}"
                return Refusal(ErrorCode.INVALID_CONFIG, text)
    stored = image.config(ResourceType.BROKER, name)
    before = {key: text for key, text in stored.items() if _is_dynamic(options, key)}
    after = apply_alteration(before, alteration, options)
    if isinstance(after, Refusal):
        return after
    problem = _settings_problem(after, options, at_cluster=name == CLUSTER_DEFAULT)
    if problem is None and CORDONED in after:
        problem = cordon_problem(after[CORDONED].replace(" ", "").split(",") if after[CORDONED] else [], log_dirs)
    return None if problem is None else Refusal(ErrorCode.INVALID_REQUEST, problem)


def listener_settings_problem(
    image: MetadataImage, alteration: ConfigAlteration, view: ConfigView, trial: SettingsCheck | None
) -> Refusal | None:
    """Test changed listener settings with `trial`, and return the error for an unusable key or certificate."""
    if trial is None or not any(change.name.startswith(LISTENER_PREFIX) for change in alteration.changes):
        return None
    after = apply_alteration(image.config(ResourceType.BROKER, alteration.name), alteration, view.options)
    if isinstance(after, Refusal):
        return after
    problem = trial({**view.given, **after})
    return None if problem is None else Refusal(ErrorCode.INVALID_REQUEST, problem)


def node_problem(name: str, node_id: int, mismatch: str = "Unexpected broker id, expected") -> Refusal | None:
    """Return an error unless the resource name is this node's id.

    `mismatch` starts the message, which Kafka words differently for each resource type.
    """
    try:
        int(name)
    except ValueError:
        return invalid_request(f"Node id must be an integer, but it is: {name}")
    return None if name == str(node_id) else invalid_request(f"{mismatch} {node_id}, but received {name}")


def no_effect_warnings(alteration: ConfigAlteration, options: Mapping[str, Option]) -> list[str]:
    """Return warnings about changed settings that are stored but have no effect."""
    warnings: list[str] = []
    for key, op, text in alteration.changes:
        option = options.get(key)
        if op in (AlterConfigOp.DELETE, AlterConfigOp.SUBTRACT) or text is None or key in RATES:
            continue
        if option is not None:
            warnings += [f"{key}: has no effect in this release"] * option.has_no_effect(text)
        elif kafka_keys.is_kafka_setting(key):
            warnings.append(f"{key}: {kafka_keys.no_effect_reason(key)}")
        else:
            warnings.append(f"{_printable(key)}: {misplaced_setting_hint(key) or 'neither Kafka nor Moldau knows it'}")
    return warnings


def _settings_problem(settings: Mapping[str, str], options: Mapping[str, Option], *, at_cluster: bool) -> str | None:
    """Return why these settings cannot be set dynamically, or None if they can.

    `at_cluster` means that they are set as defaults for all brokers.
    """
    fixed = [key for key in settings if not _is_dynamic(options, key) and not kafka_keys.is_security(key)]
    if fixed:
        return f"Cannot update these configs dynamically: [{', '.join(fixed)}]"
    secured = [key for key in settings if kafka_keys.is_security(key) and not _is_dynamic(options, key)]
    general = [key for key in secured if key in DYNAMIC_TLS_KEYS]
    if general:
        return (
            "These security configs can be dynamically updated only per-listener using the listener prefix: "
            f"[{', '.join(general)}]"
        )
    if secured:
        return f"{kafka_keys.no_effect_reason(secured[0])}: [{', '.join(secured)}]"
    for key, text in settings.items():
        option = options.get(key) or RATES.get(key)
        if option is not None:
            try:
                option.parse(text)
            except ConfigError as error:
                return str(error)
    per_broker = [key for key in settings if key in options and options[key].update == PER_BROKER]
    if at_cluster and per_broker:
        return (
            "Cannot update these configs at default cluster level, broker id must be specified: "
            f"[{', '.join(per_broker)}]"
        )
    return None


def _is_dynamic(options: Mapping[str, Option], key: str) -> bool:
    """Return whether a setting can change at runtime.

    Unknown keys count as dynamic, because Kafka stores them for plugins.
    """
    option = options.get(key)
    if option is not None:
        return option.update != READ_ONLY
    return key in kafka_keys.DYNAMIC or not kafka_keys.is_kafka_setting(key)


def _printable(key: str) -> str:
    """Escape and shorten a client-supplied key for the log."""
    return repr(key)[1:-1][:SHOWN_MAX]
