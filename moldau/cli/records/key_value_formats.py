"""Converts keys and values between text and formats such as Avro, for `moldau produce` and `moldau consume`.

The output of `consume --output ndjson` must remain valid input for `produce -i ndjson`. `consume` reports data that
does not fit its format, and prints it undecoded.

If the registry stays unavailable, an explicit format such as `--value-format avro` stops `consume` before the record is
committed. `--decode` instead prints the record undecoded, with a warning.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Self

import click
import msgspec

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.output import message
from moldau.cli.common.registry_access import REGISTRY_HINT, registry_client, registry_error, schema_type_of
from moldau.cli.common.rest_options import RestLogin
from moldau.cli.records.formatters import JsonText, TranscodedJson, UndecodedBytes
from moldau.cli.records.record_writer import InputEncoder
from moldau.client.consumer.headers import headers_of
from moldau.core.base.text import decode_text
from moldau.serialization import wire_format
from moldau.serialization.compatibility import INCOMPATIBLE, explain_rejection
from moldau.serialization.errors import InvalidData, RegistryUnavailable
from moldau.serialization.formats import DataFormat, format_named
from moldau.serialization.registry_client import RegisteredSchema, RegistryClient, RegistryRejected
from moldau.serialization.schema_cache import SchemaCache, wait_for_registry
from moldau.serialization.schema_decoder import SchemaDecoder, fetch_references
from moldau.serialization.schemas import exact_json, parse
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.settings import SerializerSettings

LATEST = "latest"
REPORTED_MAX = 20  # distinct problems that are reported


def registry_login(url: str | None) -> RestLogin:
    """Return the current command's login options, for the registry at `url`."""
    options = click.get_current_context().params
    settings = options.get("client_settings") or ()
    return RestLogin(url, options["profile"], options["command_config"], settings, options["timeout_s"])


class OutputDecoder:
    """Decodes the keys and values of records in place, for `consume`. Invalid data is reported and left as it is.

    If no format is given, data is decoded only if `detect` is set and the data has a schema id. For a format that needs
    a schema, the decoder waits up to `timeout_s` for the registry, and calls `check` while it waits. Use the decoder as
    a context manager, which closes the registry client.
    """

    def __init__(
        self,
        key_format: str | None,
        value_format: str | None,
        registry: Callable[[], RegistryClient],
        check: Callable[[], None] = lambda: None,
        *,
        detect: bool = False,
        timeout_s: float = 0.0,
    ) -> None:
        """Set up the decoding of keys and values for `moldau consume`.

        With `detect`, data that has a schema id is decoded even if no format is given.
        """
        self._check = check
        self._formats = [format_named(name) if name else None for name in (key_format, value_format)]
        self._timeout_s = timeout_s
        self._reported: set[str] = set()
        self._failures = 0
        self._detector: SchemaDecoder | None = None
        self._cache: SchemaCache | None = None
        if detect or any(form and form.schema_type for form in self._formats):
            client = registry()
            self._detector = SchemaDecoder(client) if detect else None
            self._cache = SchemaCache(SerializerSettings(), [client])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._cache is not None:
            self._cache.close()
        if self._failures > len(self._reported):
            message(f"{self._failures} keys or values were not decoded")

    def __call__(self, record: Any) -> None:
        """Decode a consumed record's key and value in place. Report data that cannot be decoded."""
        for form, data, put, is_key in (
            (self._formats[0], record.key(), record.set_key, True),
            (self._formats[1], record.value(), record.set_value, False),
        ):
            try:
                if data is not None:
                    put(self._shown(form, data, record, is_key))
            except (InvalidData, SchemaError) as error:
                self._report(record, "key" if is_key else "value", str(error))
                put(UndecodedBytes(data) if form else data)

    def forget(self, topic: str) -> None:
        """Drop the cached schemas of a topic that was deleted and created again."""
        for schemas in (self._detector, self._cache):
            if schemas is not None:
                schemas.forget(topic)

    def _shown(self, form: DataFormat | None, data: bytes, record: Any, is_key: bool) -> bytes:
        """Return the bytes to print for a key or value. Raise InvalidData if it does not fit its format."""
        if form is None:
            decoded = self._detector and self._detector.decode(
                data, headers_of(record), is_key=is_key, topic=record.topic()
            )
            if decoded and decoded.problem:
                raise InvalidData(decoded.problem)
            return _decoded_json(decoded.value, decoded.kind) if decoded else data
        if form.schema_type:
            return _decoded_json(self._with_schema(form, data, record, is_key), form.schema_type)
        if form.name == "bytes":
            return UndecodedBytes(data)
        value = form.to_json(data)
        # Reformat the original bytes as one line. Encoding `value` again could change digits and drop duplicate keys.
        if form.name == "json":
            return JsonText(msgspec.json.format(data, indent=-1))
        return (
            value.encode() if isinstance(value, str) and not form.is_structured else JsonText(exact_json.dumps(value))
        )

    def _with_schema(self, form: DataFormat, data: bytes, record: Any, is_key: bool) -> Any:
        """Decode data with the schema that its schema id refers to. If the registry is unavailable, wait for it."""
        assert self._cache is not None
        headers = headers_of(record)
        frame = wire_format.frame(data, headers, is_key=is_key)
        if frame is None:
            raise InvalidData(f"not valid as {form.name}: it has no schema id")
        topics = wire_format.schema_topics(record.topic(), headers, data, is_key)
        try:
            schema = self._cache.schema(frame.schema, topics)
        except RegistryUnavailable as first:
            # The cache waits `retry_after_s` before it looks up an unknown id again. Add that time, so that a short
            # timeout does not report this wait as an outage.
            timeout_s = self._timeout_s + first.retry_after_s
            lookup = partial(self._cache.schema, frame.schema, topics)
            try:
                schema = wait_for_registry(lookup, timeout_s=timeout_s, on_wait=lambda _: self._check())
            except RegistryUnavailable as error:
                raise CliError(str(error), code=Exit.TIMEOUT, hint=REGISTRY_HINT) from None
        if schema.kind != form.schema_type:
            raise InvalidData(f"not valid as {form.name}: schema {schema.id} is of type {schema.kind}")
        return schema.parsed.decode(frame.payload)

    def _report(self, record: Any, part: str, problem: str) -> None:
        """Count a decoding failure. Print only the first few distinct problems."""
        self._failures += 1
        if problem not in self._reported and len(self._reported) < REPORTED_MAX:
            self._reported.add(problem)
            message(f"not decoded: the {part} at {record.topic()}-{record.partition()}@{record.offset()}: {problem}")


def _decoded_json(value: Any, schema_type: str) -> JsonText:
    return (JsonText if schema_type == "JSON" else TranscodedJson)(exact_json.dumps(value))


def input_encoder(
    topic: str, format_name: str | None, which: str | None, url: str | None, *, is_key: bool
) -> InputEncoder | None:
    """Return the encoder for the keys or values of `produce`, or None if the input is sent unchanged.

    `which` selects the schema: a file to register for the topic, a schema id, or `latest`.
    """
    form = format_named(format_name) if format_name else None
    part, option = ("key", "--key-schema") if is_key else ("value", "--schema")
    if form is not None and not form.schema_type:
        if which is not None:
            raise CliError(f"--{part}-format {form.name} has no schema: omit {option}", code=Exit.USAGE)
        if form.name == "bytes":
            return None
        transcodes = form.is_structured and form.name != "json"
        return InputEncoder(form.from_text, form.is_structured, has_schema=False, transcodes=transcodes)
    if form is None and which is None:
        return None
    with registry_client(registry_login(url)) as client:
        try:
            schema_type = form.schema_type if form else None
            schema = _schema(client, topic + wire_format.TO_WRITE, f"{topic}-{part}", which or LATEST, schema_type)
            if form is not None and schema.kind != form.schema_type:
                raise CliError(f"schema {schema.id} is of type {schema.kind}, not {form.name}", code=Exit.USAGE)
            parsed = parse(schema.kind, schema.text, fetch_references(client, schema), strict=False)
        except SchemaError as error:
            raise CliError(str(error)) from None
    encode = partial(wire_format.from_text, schema.id, parsed)
    return InputEncoder(encode, takes_json=True, has_schema=True, transcodes=True)


def _schema(client: RegistryClient, topic: str, subject: str, which: str, kind: str | None) -> RegisteredSchema:
    """Return the schema that `which` names: `latest`, an id, or a file, which is first registered under `subject`."""
    if which == LATEST:
        return client.version(subject)
    if which.isdecimal():
        return client.schema(int(which), topic=topic)
    if not Path(which).is_file():
        raise CliError(f"{which} is not a file, a schema id or `{LATEST}`", code=Exit.USAGE)
    text = decode_text(Path(which).read_bytes(), which)
    try:
        kind = schema_type_of(which, kind)
    except CliError as error:
        error.hint = "set the schema type with --value-format or --key-format: avro, protobuf or json-schema"
        raise
    try:
        return client.schema(client.register(subject, text, kind), topic=topic)
    except RegistryRejected as error:
        if error.status != INCOMPATIBLE:
            raise
        why = " ".join(explain_rejection(client, [str(error)], subject, text, kind))
        raise registry_error(RegistryRejected(error.status, error.code, why)) from None
