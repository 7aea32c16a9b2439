"""Resolves the names in a file descriptor: its own types, the registry's references, and the well-known files."""

from __future__ import annotations

import importlib
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from google.protobuf import descriptor_pb2 as pb
from google.protobuf.descriptor_pool import DescriptorPool

from moldau.core.base.extras import install_command
from moldau.serialization.schemas.errors import SchemaError, excerpt
from moldau.serialization.schemas.protobuf import parser
from moldau.serialization.schemas.protobuf.message_paths import Counting, MessagePaths

# The file name for the main schema. Protobuf needs a name, but a registry does not store one.
NAME: Final = "default"

_GOOGLE: Final = re.compile(r"google/((?:[a-z]\w*/)+)([a-z]\w*)\.proto", re.ASCII)
_META: Final = """
syntax = "proto3"; package confluent; import "google/protobuf/descriptor.proto";
message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; repeated Rule rules = 4; }
message Rule { string name = 1; string doc = 2; string expr = 3; string sql = 4; }
extend google.protobuf.FileOptions { Meta file_meta = 1088; }
extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }
"""
# Files that Confluent's serializers import without registering them.
_CONFLUENT: Final = {
    "confluent/meta.proto": _META,
    "confluent/type/decimal.proto": (
        'syntax = "proto3"; package confluent.type; '
        "message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }"
    ),
    "confluent/types/decimal.proto": 'syntax = "proto3"; import public "confluent/type/decimal.proto";',
}
# Connect's dates and times use these Google types. The copies here are used if googleapis-common-protos is missing.
_COMMON: Final = {
    "google/type/date.proto": (
        'syntax = "proto3"; package google.type; message Date { int32 year = 1; int32 month = 2; int32 day = 3; }'
    ),
    "google/type/timeofday.proto": (
        'syntax = "proto3"; package google.type; '
        "message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }"
    ),
}


class LinkedFile:
    """A Protobuf file and its imports, in their own descriptor pool. `files` maps file names to descriptors."""

    def __init__(
        self,
        file: Any,
        references: Sequence[tuple[str, Any]],
        counting: Counting = Counting.DESCRIPTOR,
        *,
        is_certain: bool = True,
    ) -> None:
        """Load a Protobuf file and its imports into a descriptor pool of their own."""
        self.pool = DescriptorPool()
        self.files: dict[str, Any] = {}
        self._references = dict(references)
        self._add(file, ())
        self.descriptor = self.pool.FindFileByName(file.name)
        self.paths = MessagePaths(self.file, self.pool, counting, is_certain=is_certain)

    @property
    def file(self) -> Any:
        return self.files[NAME]

    def _add(self, file: Any, importers: tuple[str, ...]) -> None:
        """Add a file to the descriptor pool, after the files that it imports."""
        if file.name in importers:
            raise SchemaError(f"{excerpt(file.name)} imports itself")
        for name in file.dependency:
            if name not in self.files:
                self._add(self._imported(name, file.name), (*importers, file.name))
        try:
            self.pool.Add(file)
            built = self.pool.FindFileByName(file.name)
        except (TypeError, KeyError, ValueError) as error:
            reason = excerpt(str(error).removeprefix("Couldn't build proto file into descriptor pool: "), 300)
            place = "" if file.name == NAME else f" in the reference {excerpt(file.name)}"
            raise SchemaError(f"invalid Protobuf schema{place}: {reason}") from None
        resolved = pb.FileDescriptorProto()
        built.CopyToProto(resolved)
        self.files[file.name] = resolved

    def _imported(self, name: str, importer: str) -> Any:
        """Return the descriptor of an imported file, or raise SchemaError if it is unavailable."""
        file = self._references.get(name) or well_known(name)
        if file is None:
            if name.startswith(("google/type/", "google/api/")) and not _has_common_types():
                raise SchemaError(
                    f'import "{excerpt(name, 200)}" needs the package googleapis-common-protos: '
                    f"{install_command('schema')}"
                )
            where = "" if importer == NAME else f" (in {excerpt(importer)})"
            raise SchemaError(
                f'import "{excerpt(name, 200)}"{where}: no such file; add an entry with this name to the references'
            )
        return file


def _has_common_types() -> bool:
    return well_known("google/type/money.proto") is not None


def well_known(name: str) -> Any | None:
    """Return the descriptor of a standard file from Google or Confluent, or None for any other name."""
    if name in _CONFLUENT:
        return parser.read(_CONFLUENT[name], name)
    match = _GOOGLE.fullmatch(name)
    if match is None:
        return None
    try:
        module = importlib.import_module(f"google.{match[1].replace('/', '.')}{match[2]}_pb2")
    except ImportError:
        return parser.read(_COMMON[name], name) if name in _COMMON else None
    file = pb.FileDescriptorProto()
    module.DESCRIPTOR.CopyToProto(file)
    return file


def messages(files: Mapping[str, Any]) -> dict[str, Any]:
    """Return all messages in the files, including nested ones, by full name with a leading dot."""
    by_name = {}
    waiting = [(f".{file.package}" if file.package else "", file.message_type) for file in files.values()]
    while waiting:
        space, holder = waiting.pop()
        for message in holder:
            by_name[f"{space}.{message.name}"] = message
            waiting.append((f"{space}.{message.name}", message.nested_type))
    return by_name
