"""Reads and writes record keys and values, for connectors, stream programs, the CLI and the console.

Import names from the submodules, which are listed below. Protobuf and jsonschema are imported only when a schema needs
them.

    formats.FORMATS, format_named(name)    every format by name
        .decode(data), .encode(value)      Python values; formats without a schema
        .to_json(data), .from_text(text)   what a person reads and types; formats without a schema
    settings.SerializerSettings.parse(given, client_settings), is_serializer_setting(key)
                                           Confluent's serializer settings
    schema_cache.SchemaCache(settings)     cached registry access that blocks only briefly; close it
        .schema(id or GUID, topic), .latest(subject), .schema_to_write(topic, kind, text, is_key=...) -> CachedSchema
        .problem                           why the registry is unavailable, or ""
    schema_cache.wait_for_registry(call, stop)
                                           repeats a call until the registry responds
    serdes.RegistryDeserializer(cache, kind, topic, reader_schema=...)
        (data, headers) -> value;  .read(data, headers) -> (value, schema, Protobuf message name)
    serdes.RegistrySerializer(cache, kind, topic, schema_text)
        (value) -> bytes;  .prepare() registers the schema
    structs.registry.StructRegistry(cache) values of a msgspec.Struct, with schemas derived from it
    schemas.values                         the Python types of values, and the two types that Python lacks
    wire_format.frame(data, headers), prefix(id)
                                           the schema id in a record
    copy_origin.OriginMarker(connection)   the header for a byte copy of another tenant's record

For people (CLI and console), with JSON values in place of Python values:

    schema_decoder.SchemaDecoder(client).decode(data, headers)    never raises; reports problems
    wire_format.from_text(id, parsed_schema, text)                JSON text to a record

The module `errors` defines the exceptions. InvalidData means that one record is bad. After RegistryUnavailable, repeat
the call later with the same record. A ConfigError, such as SchemaRejected, must be fixed by the user; skipping the
record does not help.
"""
