"""Computes the effective configs of this broker and of topics, and their DescribeConfigs entries.

Precedence: topic config, dynamic broker config, dynamic cluster default, static broker config, built-in default.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping
from enum import IntEnum
from typing import NamedTuple

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import READ_ONLY, Option, parse
from moldau.core.log.broker_config import TOPIC_CONFIG_SYNONYMS, topic_defaults
from moldau.core.log.config import LogConfig
from moldau.core.metadata.configs.config_records import topic_options
from moldau.core.metadata.image.metadata_image import CLUSTER_DEFAULT, MetadataImage, ResourceType

log = logging.getLogger("moldau.metadata")

CACHE_MAX = 1000

NOT_ACTED_ON = "Accepted, checked and shown, but not acted on in this release."

# Maps a broker key to all keys that set the same value, possibly in another unit. The highest precedence comes first.
SYNONYM_KEYS: Mapping[str, tuple[str, ...]] = {
    key: tuple(key for key, _ in names)
    for names in TOPIC_CONFIG_SYNONYMS.values()
    if len(names) > 1
    for key, _ in names
}


class ConfigSource(IntEnum):
    """Kafka's ConfigSource: where a value comes from."""

    TOPIC = 1
    DYNAMIC_BROKER = 2
    DYNAMIC_DEFAULT = 3
    STATIC = 4
    DEFAULT = 5
    LOGGER = 6
    CLIENT_METRICS = 7
    GROUP = 8


class ConfigType(IntEnum):
    """Kafka's ConfigType."""

    UNKNOWN = 0
    BOOLEAN = 1
    STRING = 2
    INT = 3
    SHORT = 4
    LONG = 5
    DOUBLE = 6
    LIST = 7
    PASSWORD = 9


class ConfigSynonym(NamedTuple):
    """The name and value of a config in one source, such as the static broker config."""

    name: str
    value: str | None
    source: ConfigSource


class ConfigEntry(NamedTuple):
    """One config as DescribeConfigs and CreateTopics return it. The first of `synonyms` is the effective value."""

    name: str
    value: str | None
    source: ConfigSource
    read_only: bool
    type: ConfigType
    synonyms: list[ConfigSynonym]
    documentation: str
    sensitive: bool = False

    def hidden(self) -> ConfigEntry:
        """Return a copy of the entry that is marked as sensitive and shows no values."""
        synonyms = [synonym._replace(value=None) for synonym in self.synonyms]
        return self._replace(value=None, synonyms=synonyms, sensitive=True)


def option_entry(option: Option, value: str | None, synonyms: list[ConfigSynonym]) -> ConfigEntry:
    """Build the DescribeConfigs entry of an option. The first synonym determines its source."""
    source = synonyms[0].source if synonyms else ConfigSource.DEFAULT
    text = option.doc if option.acted_on else f"{option.doc} {NOT_ACTED_ON}"
    return ConfigEntry(
        name=option.key,
        value=value,
        source=source,
        read_only=False,
        type=ConfigType[option.kind],
        synonyms=synonyms,
        documentation=text,
    )


def _broker_entry(option: Option, value: str | None, synonyms: list[ConfigSynonym]) -> ConfigEntry:
    """Describe a broker's option, which may be read-only or secret."""
    row = option_entry(option, value, synonyms)._replace(read_only=option.update == READ_ONLY)
    return row.hidden() if option.secret else row


def display_value(option: Option, text: str) -> str:
    """Return a config value in the normalized form that Kafka displays. An invalid value is unchanged."""
    try:
        return option.text(option.parse(text))
    except ConfigError:
        return text


class ConfigView:
    """Resolves configs for one broker.

    `options` holds all broker options by key, and `given` holds the validated static configs. The values of unknown
    keys are hidden, except for the keys in `plain`, which are not secret.
    """

    def __init__(
        self, node_id: int, options: Mapping[str, Option], given: Mapping[str, str], plain: Collection[str] = ()
    ) -> None:
        self._node_id = str(node_id)
        self.options = options
        self.given = given
        self._plain = plain
        self._settings: tuple[Mapping[str, str], Mapping[str, str], Mapping[str, str]] = ({}, {}, given)
        self._defaults: tuple[Mapping[str, str], LogConfig] = (given, parse(LogConfig, topic_defaults(given)))
        self._cache: dict[frozenset[tuple[str, str]], tuple[LogConfig, LogConfig]] = {}
        self._default_rows: tuple[Mapping[str, str] | None, list[tuple[Option, ConfigEntry]]] = (None, [])

    # -- effective configs

    def settings(self, image: MetadataImage) -> Mapping[str, str]:
        """Return this broker's effective configs. The same object is returned until a config changes.

        Dynamic configs that are unknown, read-only or invalid are ignored.
        """
        cluster = image.config(ResourceType.BROKER, CLUSTER_DEFAULT)
        per_broker = image.config(ResourceType.BROKER, self._node_id)
        if self._settings[0] is cluster and self._settings[1] is per_broker:
            return self._settings[2]
        effective = dict(self.given)
        for dynamic in (cluster, per_broker):
            for key, text in dynamic.items():
                if self._is_applicable(key, text):
                    for spelling in SYNONYM_KEYS.get(key, ()):
                        effective.pop(spelling, None)
                    effective[key] = text
        self._settings = (cluster, per_broker, effective if cluster or per_broker else self.given)
        return self._settings[2]

    def _is_applicable(self, key: str, text: str) -> bool:
        """Return whether a stored dynamic broker config is known, updatable and valid."""
        option = self.options.get(key)
        if option is None or option.update == READ_ONLY:
            return False
        try:
            option.parse(text)
        except ConfigError as error:
            log.warning("dynamic setting: %s; it is ignored", error)
            return False
        return True

    def topic_defaults(self, image: MetadataImage) -> LogConfig:
        """Return the config of a topic that has no overrides."""
        settings = self.settings(image)
        if self._defaults[0] is not settings:
            config = parse(LogConfig, topic_defaults(settings))
            self._defaults = (settings, self._defaults[1] if config == self._defaults[1] else config)
        return self._defaults[1]

    def log_config(self, image: MetadataImage, topic: str) -> LogConfig:
        """Return a topic's effective config. Topics with equal overrides share one cached object.

        Stored configs that are unknown or invalid in this release are ignored.
        """
        overrides = image.config(ResourceType.TOPIC, topic)
        defaults = self.topic_defaults(image)
        if not overrides:
            return defaults
        settings = frozenset(overrides.items())
        cached = self._cache.get(settings)
        if cached is not None and cached[0] is defaults:
            return cached[1]
        config = defaults
        for key, text in overrides.items():
            if key not in topic_options():
                continue
            try:
                config = parse(LogConfig, {key: text}, config)
            except ConfigError as error:
                log.warning("topic %s: %s; the setting is ignored", topic, error)
        if len(self._cache) >= CACHE_MAX:
            self._cache.clear()
        self._cache[settings] = (defaults, config)
        return config

    # -- DescribeConfigs

    def topic_rows(self, image: MetadataImage, own: Mapping[str, str]) -> list[ConfigEntry]:
        """Return the DescribeConfigs entries of a topic with the overrides `own`, sorted by name."""
        settings = self.settings(image)
        if self._default_rows[0] is not settings:
            self._default_rows = (settings, list(self._default_topic_rows(image)))
        rows: list[ConfigEntry] = []
        for option, row in self._default_rows[1]:
            if row.name in own:
                value = display_value(option, own[row.name])
                synonyms = [ConfigSynonym(row.name, value, ConfigSource.TOPIC), *row.synonyms]
                rows.append(row._replace(value=value, source=ConfigSource.TOPIC, synonyms=synonyms))
            elif not option.internal:
                rows.append(row)
        return rows

    def _default_topic_rows(self, image: MetadataImage) -> Iterator[tuple[Option, ConfigEntry]]:
        defaults = topic_defaults(self.settings(image))
        for key, option in sorted(topic_options().items()):
            value = display_value(option, defaults.get(key, option.text(option.default)))
            names = TOPIC_CONFIG_SYNONYMS.get(key)
            chosen = [] if names is None else self._synonyms(image, names[0][0])
            yield option, option_entry(option, value, chosen)

    def broker_rows(self, image: MetadataImage) -> list[ConfigEntry]:
        """Return this broker's DescribeConfigs entries, sorted by name. Values that may be secret are hidden."""
        settings = self.settings(image)
        rows: list[ConfigEntry] = []
        for key, option in self.options.items():
            if option.internal and key not in settings:
                continue
            chosen = self._synonyms(image, key)
            first_synonym = chosen[0].value if chosen else None
            value = display_value(option, settings[key]) if key in settings else first_synonym
            rows.append(_broker_entry(option, value, chosen))
        for name, source in (
            (self._node_id, ConfigSource.DYNAMIC_BROKER),
            (CLUSTER_DEFAULT, ConfigSource.DYNAMIC_DEFAULT),
        ):
            known = {row.name for row in rows}
            dynamic = image.config(ResourceType.BROKER, name).items()
            rows += [self._unknown_entry(key, text, source) for key, text in dynamic if key not in known]
        return sorted(rows, key=lambda row: row.name)

    def cluster_rows(self, image: MetadataImage) -> list[ConfigEntry]:
        """Return the DescribeConfigs entries of the cluster-wide dynamic defaults, sorted by name."""
        rows: list[ConfigEntry] = []
        for key, value in sorted(image.config(ResourceType.BROKER, CLUSTER_DEFAULT).items()):
            option = self.options.get(key)
            if option is None:
                rows.append(self._unknown_entry(key, value, ConfigSource.DYNAMIC_DEFAULT))
            else:
                rows.append(_broker_entry(option, value, [ConfigSynonym(key, value, ConfigSource.DYNAMIC_DEFAULT)]))
        return rows

    def _unknown_entry(self, key: str, text: str, source: ConfigSource) -> ConfigEntry:
        """Describe a config that has no option. As in Kafka, hide its value if it could be a secret."""
        plain = key in self._plain
        value = text if plain else None
        kind = ConfigType.STRING if plain else ConfigType.UNKNOWN
        return ConfigEntry(
            name=key,
            value=value,
            source=source,
            read_only=not plain,
            type=kind,
            synonyms=[ConfigSynonym(key, value, source)],
            documentation="",
            sensitive=not plain,
        )

    def _synonyms(self, image: MetadataImage, key: str) -> list[ConfigSynonym]:
        """Return the values of a broker key and its synonyms from all sources, highest precedence first.

        As in Kafka, the list starts with the first value that is set under `key` itself. Any earlier values, which are
        set under synonyms, are omitted.
        """
        names = SYNONYM_KEYS.get(key, (key,))
        synonyms = list(self._sources(image, names))
        start = next((at for at, synonym in enumerate(synonyms) if synonym.name == key), len(synonyms))
        return synonyms[start:]

    def _sources(self, image: MetadataImage, names: tuple[str, ...]) -> Iterator[ConfigSynonym]:
        """Yield the dynamic, static and default values of these broker keys, highest precedence first."""
        per_broker = image.config(ResourceType.BROKER, self._node_id)
        cluster = image.config(ResourceType.BROKER, CLUSTER_DEFAULT)
        for texts, source in (
            (per_broker, ConfigSource.DYNAMIC_BROKER),
            (cluster, ConfigSource.DYNAMIC_DEFAULT),
            (self.given, ConfigSource.STATIC),
        ):
            yield from (ConfigSynonym(name, texts[name], source) for name in names if name in texts)
        for name in names:
            option = self.options.get(name)
            if option is not None and not option.nullable:
                yield ConfigSynonym(name, option.text(option.default), ConfigSource.DEFAULT)
