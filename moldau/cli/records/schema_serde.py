"""Schema registry support for `consume --decode`, `produce --schema` and `produce --key-schema`."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Any, Self

import click
import msgspec

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.output import message
from moldau.cli.records.formatters import JsonText
from moldau.cli.services.schema import client_of, registry_error, schema_type_of
from moldau.client.consumer.headers import headers_of
from moldau.core.base.text import decode_text
from moldau.serialization.registry_client import RegisteredSchema, RegistryClient, RegistryRejected, RegistryUnreachable
from moldau.serialization.schema_decoder import SchemaDecoder, fetch_references
from moldau.serialization.schemas import exact_json, parse
from moldau.serialization.schemas.errors import SchemaError

LATEST = "latest"
REPORTED_MAX = 20  # distinct problems that are reported


def registry_of(url: str | None) -> RegistryClient:
    """A registry client with the current command's connection and login options."""
    given = click.get_current_context().params
    settings = given.get("client_settings") or ()
    return client_of(url, given["profile"], given["command_config"], settings, given["timeout_s"])


class SchemaDeserializer:
    """Replaces serialized keys and values with JSON. Data without a schema is unchanged; invalid data is reported.

    As a context manager it closes the client.
    """

    def __init__(self, client: RegistryClient) -> None:
        self._client = client
        self._decoder = SchemaDecoder(client)
        self._reported: set[str] = set()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._client.close()

    def __call__(self, record: Any) -> None:
        headers = headers_of(record)
        for content, put, is_key in (
            (record.key(), record.set_key, True),
            (record.value(), record.set_value, False),
        ):
            found = self._decoder.decode(content, headers, is_key=is_key)
            if found is None:
                continue
            if found.problem:
                self._report(found.problem)
            else:
                put(JsonText(exact_json.dumps(found.value)))

    def _report(self, problem: str) -> None:
        if problem not in self._reported and len(self._reported) < REPORTED_MAX:
            self._reported.add(problem)
            message(f"not decoded: {problem}")


class SchemaSerializer:
    """Serializes JSON in the registry's wire format. Raises SchemaError if it does not match the schema."""

    def __init__(self, schema: RegisteredSchema, client: RegistryClient) -> None:
        self._head = b"\0" + schema.id.to_bytes(4, "big")
        self._schema = parse(schema.kind, schema.text, fetch_references(client, schema), strict=False)

    def __call__(self, text: bytes) -> bytes:
        """With a string schema, the text needs no JSON quotes."""
        try:
            return self._head + self._schema.encode(exact_json.loads(text))
        except (msgspec.DecodeError, SchemaError, RecursionError) as error:
            try:
                return self._head + self._schema.encode(text.decode())
            except (UnicodeDecodeError, SchemaError):
                raise SchemaError(str(error)) from None


def serializer_for(topic: str, which: str | None, url: str | None, *, is_key: bool) -> SchemaSerializer | None:
    """`which` is a schema file to register for the topic, a schema id, or `latest`."""
    if which is None:
        return None
    subject = f"{topic}-{'key' if is_key else 'value'}"
    with closing(registry_of(url)) as client:
        try:
            return SchemaSerializer(_schema(client, subject, which), client)
        except RegistryRejected as error:
            raise registry_error(error) from None
        except RegistryUnreachable as error:
            hint = "`moldau registry` starts one; --registry URL selects another address"
            raise CliError(str(error), code=Exit.TIMEOUT, hint=hint) from None


def _schema(client: RegistryClient, subject: str, which: str) -> RegisteredSchema:
    if which == LATEST:
        return client.version(subject)
    if which.isdecimal():
        return client.schema(int(which))
    if not Path(which).is_file():
        raise CliError(f"{which} is not a file, a schema id or `{LATEST}`", code=Exit.USAGE)
    text = decode_text(Path(which).read_bytes(), which)
    return client.schema(client.register(subject, text, schema_type_of(which)))
