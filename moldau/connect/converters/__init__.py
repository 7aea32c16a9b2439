"""Creates converters, which turn keys and values into bytes and back.

Converters have Kafka Connect's class names, with or without the package. A converter's module is imported on first use.
"""

from __future__ import annotations

import importlib
from collections.abc import Mapping

from moldau.connect.converters.base import ConversionFailed, Converted, Converter
from moldau.connect.settings import BadSettings
from moldau.core.base.extras import install_command

__all__ = ["ConversionFailed", "Converted", "Converter", "create_converter"]

_KAFKA = "org.apache.kafka.connect"
# Maps a converter's full name to the module that defines its class.
_MODULES = {
    f"{_KAFKA}.json.JsonConverter": "json_converter",
    f"{_KAFKA}.storage.StringConverter": "plain",
    f"{_KAFKA}.converters.ByteArrayConverter": "plain",
    f"{_KAFKA}.converters.BooleanConverter": "plain",
    f"{_KAFKA}.converters.ShortConverter": "plain",
    f"{_KAFKA}.converters.IntegerConverter": "plain",
    f"{_KAFKA}.converters.LongConverter": "plain",
    f"{_KAFKA}.converters.FloatConverter": "plain",
    f"{_KAFKA}.converters.DoubleConverter": "plain",
    "moldau.connect.MessagePackConverter": "plain",
    "io.debezium.converters.BinaryDataConverter": "binary_data",
    "io.debezium.converters.ByteBufferConverter": "binary_data",
    "io.confluent.connect.avro.AvroConverter": "registry.avro",
    "io.confluent.connect.protobuf.ProtobufConverter": "registry.protobuf",
    "io.confluent.connect.json.JsonSchemaConverter": "registry.json_schema",
}


def create_converter(name: str, settings: Mapping[str, str], *, is_key: bool = False) -> Converter:
    """Create a converter by the name that it has in Kafka Connect.

    Args:
        name: The name of the class, with or without its package, such as "JsonConverter".
        settings: The converter's settings, without a prefix such as `value.converter.`.
        is_key: Whether it converts keys instead of values.

    Returns:
        The converter.

    Raises:
        BadSettings: The name is unknown, a setting is not valid, or a package that the converter needs is not
            installed.

    Example:
        >>> converter = create_converter("JsonConverter", {"schemas.enable": "false"})
        >>> converter.encode({"id": 7}, None)
        b'{"id":7}'
        >>> converter.decode(b'{"id":7}').value
        {'id': 7}
    """
    for full, module in _MODULES.items():
        if name in (full, short := full.rpartition(".")[2]):
            if module in ("plain", "binary_data") and settings.get("schemas.enable", "").strip().lower() == "false":
                # This setting is often left over from JsonConverter. It is harmless, because these converters write no
                # schemas.
                settings = {key: value for key, value in settings.items() if key != "schemas.enable"}
            try:
                converter: Converter = getattr(importlib.import_module(f"{__name__}.{module}"), short)(settings)
            except ImportError as error:
                raise BadSettings(
                    {"": f"{short} needs the package {error.name}: {install_command('schema')}"}
                ) from None
            converter.is_key = is_key
            return converter
    available = ", ".join(full.rpartition(".")[2] for full in _MODULES)
    raise BadSettings({"": f"unknown converter {name}; available: {available}"})
