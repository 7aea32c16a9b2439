"""`moldau schema`: manage the schemas in a registry through its REST API."""

from __future__ import annotations

import difflib
import json
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.option_kinds import pairs_option
from moldau.cli.common.options import option_group, output_option
from moldau.cli.common.output import confirm, emit_object, emit_rows, message
from moldau.cli.common.profile_files import REGISTRY_VARIABLE
from moldau.cli.common.registry_access import (
    _INCOMPATIBLE,
    DEFAULT_URL,
    KINDS,
    _incompatible,
    registry_client,
    schema_type_of,
)
from moldau.cli.common.rest_options import (
    rest_options,
)
from moldau.core.base.text import decode_text
from moldau.serialization.registry_client import (
    RegisteredSchema,
    RegistryClient,
    RegistryRejected,
    SchemaReference,
)

LEVELS = ("NONE", "BACKWARD", "FORWARD", "FULL", "BACKWARD_TRANSITIVE", "FORWARD_TRANSITIVE", "FULL_TRANSITIVE")
MODES = ("READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT")


@click.group()
def schema() -> None:
    """Manage schemas in any registry that has Confluent's REST API."""


_url_option = click.option(
    "--registry",
    "url",
    envvar=REGISTRY_VARIABLE,
    metavar="URL",
    help=f"The registry.  [default: this folder's platform, or {DEFAULT_URL}]",
)
registry_options = rest_options(_url_option, registry_client, "A profile with a registry URL and credentials.")


schema_options = option_group(
    click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True)),
    click.option(
        "--type",
        "kind",
        type=click.Choice(tuple(KINDS.values()), case_sensitive=False),
        help="The schema type.  [default: by file extension: .avsc, .json, .proto]",
    ),
    pairs_option(
        "--reference",
        "references",
        metavar="NAME=SUBJECT:VERSION",
        help="A schema that this one references by NAME; may be repeated.",
    ),
)


def _schema_in(file: str, kind: str | None, references: tuple[tuple[str, str], ...]) -> dict[str, Any]:
    """Read a schema file, and return it as keyword arguments for the registry client."""
    content = sys.stdin.buffer.read() if file == "-" else Path(file).read_bytes()
    schema_type = schema_type_of(file, kind)
    text = decode_text(content, file)
    return {"text": text, "kind": schema_type, "references": [_reference(*pair) for pair in references]}


def _reference(name: str, place: str) -> SchemaReference:
    subject, colon, version = place.rpartition(":")
    if not colon or not subject or not (version.isdecimal() or version == "latest"):
        raise CliError(f"--reference {name}={place} is not NAME=SUBJECT:VERSION", code=Exit.USAGE)
    return SchemaReference(name, subject, -1 if version == "latest" else int(version))


@schema.command("list")
@click.argument("prefix", required=False)
@click.option("--deleted", is_flag=True, help="Include soft-deleted subjects.")
@registry_options
@output_option
def list_schemas(client: RegistryClient, output: str, prefix: str | None, deleted: bool) -> None:
    """List subjects and their latest versions.

    PREFIX filters by name. Subjects in other contexts begin with `:.CONTEXT:`.
    """
    prefix = prefix or ""
    others = [] if prefix.startswith(":") else [name for name in client.contexts() if name != "."]
    query = {"latestOnly": "true", "deleted": str(deleted).lower()}
    versions = [
        entry
        for start in (prefix, *(f":{name}:{prefix}" for name in others))
        for entry in client.request("GET", "/schemas", query={**query, "subjectPrefix": start})
    ]
    rows = [
        {"subject": entry["subject"], "version": entry["version"], "id": entry["id"], "type": _kind(entry)}
        for entry in versions
    ]
    emit_rows(output, ("subject", "version", "id", "type"), rows)


def _kind(answer: dict[str, Any]) -> str:
    return answer.get("schemaType") or "AVRO"


@schema.command()
@click.argument("subject", required=False)
@click.argument("version", default="latest")
@click.option("--id", "schema_id", type=click.IntRange(0), help="Look up a schema by its id.")
@click.option("--deleted", is_flag=True, help="Include soft-deleted versions.")
@registry_options
@output_option
def get(
    client: RegistryClient, output: str, subject: str | None, version: str, schema_id: int | None, deleted: bool
) -> None:
    """Show a schema by SUBJECT and VERSION, or by --id.

    The table format prints only the schema text.

    \b
    Examples:
      moldau schema get orders-value > order.avsc
      moldau schema get --id 12 --output json
    """
    if (subject is None) == (schema_id is None):
        raise CliError("give a SUBJECT or an --id", code=Exit.USAGE)
    if schema_id is not None:
        registered = client.schema(schema_id)
    else:
        assert subject is not None
        registered = client.version(subject, version, deleted=deleted)
    emit_object(output, dict(registered.fields), lambda: _pretty(registered))


def _pretty(registered: RegisteredSchema) -> list[str]:
    """Return the lines of a schema's text, with JSON indented."""
    if registered.kind != "PROTOBUF":
        with suppress(ValueError):  # an Avro schema may be a bare type name, which is not JSON
            return json.dumps(json.loads(registered.text), indent=2, ensure_ascii=False).splitlines()
    return registered.text.splitlines()


@schema.command()
@click.argument("subject")
@schema_options
@click.option("--normalize", is_flag=True, help="Treat schemas that differ only in formatting as equal.")
@registry_options
@output_option
def register(client: RegistryClient, output: str, subject: str, normalize: bool, **options: Any) -> None:
    """Register the schema in FILE under SUBJECT.

    If it is already registered, no new version is created.

    \b
    Example:
      moldau schema register orders-value order.avsc
    """
    from moldau.serialization.compatibility import explain_rejection

    wanted = _schema_in(**options)
    try:
        schema_id = client.register(subject, normalize=normalize, **wanted)
    except RegistryRejected as error:
        if error.status != _INCOMPATIBLE:
            raise
        raise _incompatible(" ".join(explain_rejection(client, [str(error)], subject, **wanted))) from None
    registered = client.find(subject, normalize=normalize, **wanted)
    item = {"id": schema_id, "subject": subject, "version": registered.version}
    emit_object(output, item, lambda: [f"{subject} version {registered.version} has id {schema_id}"])


@schema.command()
@click.argument("subject")
@schema_options
@click.option("--version", metavar="VERSION", help="Compare with this version only: a number, or latest.")
@registry_options
@output_option
def check(client: RegistryClient, output: str, subject: str, version: str | None, **options: Any) -> int:
    """Check whether the schema in FILE is compatible with SUBJECT.

    Exits with 6 if `register` would reject it.
    """
    from moldau.serialization.compatibility import explain_rejection, plain_lines

    wanted = _schema_in(**options)
    messages = client.check(subject, version=version, **wanted)
    sentences = explain_rejection(client, messages, subject, version=version, **wanted)
    item = {"compatible": not messages, "reasons": plain_lines(messages), "explanations": sentences}
    emit_object(output, item, lambda: sentences or ["compatible"])
    return Exit.CHECK_FAILED if messages else Exit.OK


@schema.command()
@click.argument("subject")
@click.argument("old", required=False)
@click.argument("new", default="latest")
@click.option("--file", type=click.Path(exists=True, dir_okay=False), help="Compare with this file, not with NEW.")
@registry_options
def diff(client: RegistryClient, subject: str, old: str | None, new: str, file: str | None) -> int:
    """Show the differences between two versions of SUBJECT.

    By default it compares the last two versions. Exits with 1 if they differ, like `diff`.

    \b
    Examples:
      moldau schema diff orders-value 1 3
      moldau schema diff orders-value --file order.avsc
    """
    if file is not None:
        before = client.version(subject, old or "latest")
        text = decode_text(Path(file).read_bytes(), file)
        after = RegisteredSchema(0, before.kind, text)
        name = file
    else:
        after = client.version(subject, new)
        before = client.version(subject, old or _before(client, subject, after.version))
        name = f"{subject} version {after.version}"
    old_name = f"{subject} version {before.version}"
    changes = list(difflib.unified_diff(_pretty(before), _pretty(after), old_name, name, lineterm="", n=3))
    for line in _coloured(changes) if sys.stdout.isatty() else changes:
        click.echo(line)
    return Exit.ERROR if changes else Exit.OK


def _before(client: RegistryClient, subject: str, version: int) -> int:
    """Return the subject's version before `version`, or `version` itself if it is the first."""
    return max((number for number in client.versions(subject) if number < version), default=version)


def _coloured(lines: list[str]) -> Iterator[str]:
    for line in lines:
        yield click.style(line, fg={"+": "green", "-": "red", "@": "cyan"}.get(line[:1]))


@schema.command()
@click.argument("subject")
@click.argument("version", required=False)
@click.option("--permanent", is_flag=True, help="Hard-delete a soft-deleted schema; its records become unreadable.")
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
@registry_options
def delete(client: RegistryClient, subject: str, version: str | None, permanent: bool, yes: bool) -> None:
    """Delete one VERSION of SUBJECT, or all versions.

    Without --permanent this is a soft delete: records written with these schemas can still be decoded.
    """
    what = f"{subject} version {version}" if version else f"all versions of {subject}"
    confirm(f"Delete {what}{' permanently' if permanent else ''}?", yes=yes)
    numbers = client.delete(subject, version, permanent=permanent)
    message(f"deleted: {subject} version {', '.join(map(str, numbers))}")


@schema.command()
@click.argument("subject", required=False)
@click.option("--set", "level", type=click.Choice(LEVELS, case_sensitive=False), help="Set the level.")
@click.option("--unset", is_flag=True, help="Make the subject use the global level.")
@registry_options
@output_option
def compat(client: RegistryClient, output: str, subject: str | None, level: str | None, unset: bool) -> None:
    """Show or set the compatibility level, globally or of SUBJECT.

    \b
    Example:
      moldau schema compat orders-value --set FULL
    """
    _one_of(level, unset=unset)
    if level or unset:
        client.set_level(level, subject)
    current = client.level(subject)
    emit_object(output, {"subject": subject, "level": current}, lambda: [str(current)])


@schema.command()
@click.argument("subject", required=False)
@click.option("--set", "mode", type=click.Choice(MODES, case_sensitive=False), help="Set the mode.")
@click.option("--unset", is_flag=True, help="Make the subject use the global mode.")
@click.option("--force", is_flag=True, help="Allow IMPORT even if schemas exist.")
@registry_options
@output_option
def mode(client: RegistryClient, output: str, subject: str | None, mode: str | None, unset: bool, force: bool) -> None:
    """Show or set the mode, globally or of SUBJECT.

    In IMPORT mode, schemas keep the ids that they have in another registry.
    """
    _one_of(mode, unset=unset)
    if mode or unset:
        client.set_mode(mode, subject, force=force)
    current = client.mode(subject)
    emit_object(output, {"subject": subject, "mode": current}, lambda: [str(current)])


def _one_of(value: str | None, *, unset: bool) -> None:
    if value and unset:
        raise CliError("give --set or --unset, not both", code=Exit.USAGE)
