"""Reads and writes Python types, such as a `msgspec.Struct`, in Avro, Protobuf and JSON Schema.

    registry.StructRegistry(cache)         readers and writers of a type, in Confluent's wire format
    avro_derivation.avro_schema(type), protobuf_derivation.protobuf_schema(type), json_derivation.json_schema(type)
                                           the schema of a type, optionally as the successor of a subject's latest one
    memory_registry.memory_cache()         a registry without a server, for tests

An `int` field holds a timestamp as milliseconds since 1970, whatever its unit in the schema.
"""
