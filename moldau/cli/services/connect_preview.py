"""`moldau connect preview`: the first records of a connector before and after each transform."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import click

from moldau.cli.common.errors import CliError, Exit, describe_error, usage_errors
from moldau.cli.common.option_kinds import limit_option
from moldau.cli.common.options import deferred_connection_options, without_foreign_profile
from moldau.cli.common.output import emit_rows, message
from moldau.cli.common.platform_defaults import names_cluster, platform_connection
from moldau.cli.services.connect_files import connector_option, files_argument, read_connectors

if TYPE_CHECKING:
    from moldau.client.config import Connection
    from moldau.connect.runtime.config import ConnectorConfig
    from moldau.connect.runtime.preview import Trace
    from moldau.connect.runtime.worker_settings import WorkerSettings
    from moldau.connect.transforms import Record


@click.command()
@files_argument
@connector_option
@click.option("-n", "--count", type=click.IntRange(1), default=5, show_default=True, help="Records per connector.")
@limit_option("--wait", click.FloatRange(0.1), 10.0, "How many seconds to wait for records.")
@click.option("-o", "--output", type=click.Choice(["text", "json", "ndjson"]), default="text", help="Output format.")
@deferred_connection_options
def preview(
    files: tuple[str, ...], names: tuple[str, ...], count: int, wait: float, output: str, connection: Connection
) -> int:
    """Show the first records of the connectors in FILE before and after each transform.

    FILE is a platform file, by default platform.toml, or the files of `moldau connect run`. Nothing is written: no
    record, topic, offset, group, schema, table, replication slot or publication.

    A source reads from its beginning and needs no broker; its converters do not run. For a sink, its topics are read
    from their beginning, and the sink does not start. Secrets and the values of config providers are hidden. The JSON
    formats show whole records with their schemas.

    \b
    Example:
      moldau connect preview --connector logs -n 3
    """
    from moldau.connect.runtime.worker_settings import WorkerSettings

    declared = read_connectors(files, names)
    if not declared.connectors:
        raise CliError("no file has a connector.class", code=Exit.USAGE)
    settings = WorkerSettings(declared.worker)
    configs = validated_connectors(declared.connectors, settings)
    if not all(config.is_source for config in configs):
        connection = worker_connection(settings, connection)
    rows = []
    for config in configs:
        traces = _traces(config, settings, connection, count, wait)
        if not traces:
            message(f"{config.name}: no records are available")
        redactor = settings.redactor(config.given, connection.settings)
        for number, trace in enumerate(traces, 1):
            rows.append(_trace_row(config.name, trace, redactor.without_known))
            if output == "text":
                click.echo("\n".join(_lines(number, rows[-1])))
    if output != "text":
        emit_rows(output, (), rows)
    return Exit.OK


def validated_connectors(connectors: list[dict[str, str]], settings: WorkerSettings) -> list[ConnectorConfig]:
    """Validate all connectors and return their configs. Raise one CliError that lists every problem."""
    from moldau.connect import BadSettings
    from moldau.connect.runtime.config import validate_config

    configs = []
    wrong = []
    for connector in connectors:
        try:
            configs.append(validate_config(connector, settings))
        except BadSettings as bad:
            wrong += [f"connector {connector['name']}: {name}: {why}" for name, why in bad.problems.items()]
    if wrong:
        raise CliError("\n       ".join(wrong), code=Exit.USAGE)
    return configs


def worker_connection(settings: WorkerSettings, connection: Connection) -> Connection:
    """Return the connection with the worker file's client settings added.

    The command's options and the profile override the file's settings. The file's broker address is an exception: only
    -b or an explicitly named profile overrides it. If nothing names a cluster, the connection goes to this folder's
    platform, without the platform's login.
    """
    from moldau.client.config import from_java, with_hosts

    params = click.get_current_context().params
    with usage_errors("the worker's settings"):
        in_file = from_java(settings.client)
    if "bootstrap.servers" in in_file and not (params["bootstrap"] or params["profile"]):
        connection = without_foreign_profile(connection, with_hosts(in_file["bootstrap.servers"]), in_file)
    merged = {**in_file, **connection.settings, "bootstrap.servers": connection.bootstrap}
    connection = replace(connection, settings=merged)
    # Withhold the platform's login, because a connector could send it to any cluster or registry that it names.
    return connection if names_cluster(settings.client) else platform_connection(connection, lends_login=False)


def _traces(
    config: ConnectorConfig, settings: WorkerSettings, connection: Connection, count: int, wait_s: float
) -> list[Trace]:
    """Run a connector's first records through its transforms, and return each record's intermediate results."""
    from moldau.connect.runtime.preview import preview as trace_records
    from moldau.connect.runtime.tasks import summary

    try:
        return list(trace_records(config, connection, count, wait_s))
    except (Exception, SystemExit) as error:
        if not config.is_source and describe_error(error) is not None:
            raise
        # A connector may raise anything, and its message may quote a password.
        redactor = settings.redactor(config.given, connection.settings)
        raise CliError(f"{config.name} failed: {redactor(summary(error))}") from None


def _trace_row(connector: str, trace: Trace, redact: Callable[[str], str]) -> dict[str, Any]:
    """Return the output object for one previewed record: its input and each transform's result."""
    steps = [
        {
            "name": step.name,
            "type": step.type,
            "records": [_record_row(result, redact) for result in step.records],
            "error": _readable(step.error, redact),
        }
        for step in trace.steps
    ]
    record = _record_row(trace.record, redact)
    error = _readable(trace.error, redact)
    return {"connector": connector, "input": record, "error": error, "steps": steps}


def _record_row(record: Record, redact: Callable[[str], str]) -> dict[str, Any]:
    from moldau.connect.converters.json_envelope import schema_to_json

    schemas = {"key_schema": record.key_schema, "value_schema": record.value_schema}
    row = {
        **{name: getattr(record, name) for name in ("topic", "partition", "offset", "timestamp", "key", "value")},
        "headers": record.headers,
        **{name: schema and schema_to_json(schema, True) for name, schema in schemas.items()},
    }
    # Do not redact schemas. If a password were a word such as `type`, redacting it would corrupt them.
    return {name: _readable(value, str if name in schemas else redact) for name, value in row.items()}


def _readable(value: Any, redact: Callable[[str], str]) -> Any:
    """Convert a value to JSON for display, with bytes, decimals and times as text.

    Every text is redacted, because a transform may have copied a secret into it.
    """
    import msgspec

    if isinstance(value, msgspec.Raw):
        value = json.loads(bytes(value))
    if isinstance(value, dict):
        return {str(name): _readable(item, redact) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [_readable(item, redact) for item in value]
    if isinstance(value, int | None) or (isinstance(value, float) and math.isfinite(value)):
        return value
    return redact(value.decode(errors="backslashreplace") if isinstance(value, bytes) else str(value))


def _lines(number: int, row: Mapping[str, Any]) -> Iterator[str]:
    """Yield the text preview of one record: its input, and then what each transform has changed."""
    yield f"{row['connector']}, record {number}"
    before = [row["input"]]
    yield from _changes(row["input"], {"headers": []} | dict.fromkeys(("partition", "offset", "timestamp")), False)
    if row["error"]:
        yield f"  rejected: {row['error']}"
    for step in row["steps"]:
        title = f"  after {step['name']} ({step['type'].rpartition('transforms.')[2]})"
        records = step["records"]
        if not records:
            yield f"{title}: rejected: {step['error']}" if step["error"] else f"{title}: dropped"
        elif records == before:
            yield f"{title}: unchanged"
        else:
            for index, record in enumerate(records):
                yield title if len(records) == 1 else f"{title}, {index + 1} of {len(records)}"
                yield from _changes(record, before[index if len(before) == len(records) else 0], True)
        before = records
    yield ""


def _changes(record: Mapping[str, Any], before: Mapping[str, Any], after_step: bool) -> Iterator[str]:
    """Yield a line for each field of a previewed record that differs from `before`."""
    for name, value in record.items():
        if name in before and json.dumps(before[name]) == json.dumps(value):
            continue
        if not name.endswith("_schema"):
            shown = json.dumps(value, ensure_ascii=False).encode(errors="backslashreplace").decode()
            yield f"    {name:<12} {shown}"
        elif value is not None or after_step:
            yield f"    {name.replace('_', ' '):<12} {'none' if value is None else _outline(value)}"


def _outline(schema: Mapping[str, Any]) -> str:
    """Format a schema on one line, without the fields of nested structs."""
    if "fields" not in schema:
        return _type_name(schema)
    fields = ", ".join(f"{field['field']}: {_type_name(field)}" for field in schema["fields"])
    return f"{schema.get('name', 'struct')} {{{fields}}}"


def _type_name(schema: Mapping[str, Any]) -> str:
    return f"{schema.get('name', schema['type']).rpartition('.')[2]}{'?' * schema['optional']}"
