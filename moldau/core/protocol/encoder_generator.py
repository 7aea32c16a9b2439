"""Generates the Python source of an encoder for one version of a declared message.

The source is one flat function that collects pieces and joins them once. Adjacent fixed-size fields, and a one-byte
length that follows them, are written with a single `struct` call. Short strings come from a cache. A field that does
not exist in this version is dropped if it is ignorable or has its default value. Otherwise the encoder raises
CannotEncode. Tagged fields are written in tag order, and only if they differ from their default.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from functools import cache
from typing import Any

from moldau.core.base.errors import InvariantBroken
from moldau.core.protocol import primitives
from moldau.core.protocol.decoder_generator import FIXED
from moldau.core.protocol.primitives import SHORT_LIMIT
from moldau.core.protocol.schema import FieldSpec, schema_of

Encoder = Callable[[Any], Any]

number_writers = cache(primitives.number_writers)


@cache
def text_cache(compact: bool, lenient: bool) -> primitives.TextCache:
    """Return the cache of encoded strings that is shared by all encoders with these options."""
    return primitives.TextCache(compact=compact, errors="replace" if lenient else "strict")


class CannotEncode(InvariantBroken):
    """A value cannot be encoded in the requested version of a message."""


class EncoderSource:
    """Generates the source of one encoder.

    `pending` collects adjacent fixed-size writes, so that they can be emitted as one struct call.
    """

    def __init__(self, cls: type[Any], version: int, *, chunks: bool, lenient: bool, fallback: Encoder | None) -> None:
        """Generate the source of an encoder for one version of a message.

        With `chunks`, the encoder returns a list in which file slices stay separate. A `lenient` encoder replaces
        characters that UTF-8 cannot encode. Other encoders pass such messages to `fallback`.
        """
        schema = schema_of(cls)
        self.version = version
        self.first = schema.versions.low
        self.flexible = schema.flexible.covers(version)
        self.chunks = chunks
        self.lenient = lenient
        self.title = f"{schema.name} v{version}"
        self.names: dict[str, Any] = {
            "CannotEncode": CannotEncode,
            "StructError": struct.error,
            "BYTES": primitives.BYTES,
            "BYTES_LIKE": frozenset((bytes, bytearray, memoryview)),
            "uvarint": primitives.uvarint,
            "texts": text_cache(self.flexible, lenient),
            "join": b"".join,
            "pack": struct.pack,
            "fallback": fallback,
        }
        self.lines: list[str] = []
        self.depth = 2
        self.pending: list[tuple[str, str]] = []
        self.counter = 0
        self.text = self._whole(cls)

    def make(self) -> Encoder:
        """Compile the generated source and return the encoder function."""
        exec(compile(self.text, f"<encoder of {self.title}>", "exec"), self.names)
        encoder: Encoder = self.names["encode"]
        return encoder

    # --- the frame of the function

    def _whole(self, cls: type[Any]) -> str:
        """Return the complete source of the `encode` function for the message class `cls`."""
        self._struct(cls, "made")
        self._flush()
        if self.chunks:
            result = ["    if out:", "        chunks.append(join(out))", "    return chunks"]
        else:
            result = ["    return join(out)"]
        surrogates = [] if self.lenient else ["    except UnicodeEncodeError:", "        return fallback(made)"]
        return "\n".join(
            [
                "def encode(made):",
                "    out = []",
                *(["    chunks = []"] if self.chunks else []),
                "    try:",
                *(self.lines or ["        pass"]),
                *surrogates,
                "    except (AttributeError, TypeError, ValueError, StructError) as error:",
                f'        raise CannotEncode(f"{self.title}: {{error}}") from error',
                *result,
                "",
            ]
        )

    def _write(self, line: str) -> None:
        self.lines.append("    " * self.depth + line)

    def _local(self, stem: str) -> str:
        """Return a new, unique variable name for the generated code."""
        self.counter += 1
        return f"{stem}{self.counter}"

    def _constant(self, value: Any) -> str:
        """Make `value` a global of the generated code, and return its name."""
        name = self._local("constant")
        self.names[name] = value
        return name

    # --- fixed-size runs

    def _fixed(self, code: str, value: str = "") -> None:
        """Queue a write of the expression `value` with the struct format `code`. "x" writes a zero byte."""
        self.pending.append((code, value))

    def _packed(self, *more: tuple[str, str]) -> str:
        """Return the expression that packs the queued fields followed by `more`. The fields stay queued."""
        run = [*self.pending, *more]
        codes = "".join(code for code, _ in run)
        values = ", ".join(value for _, value in run if value)
        if not values:
            return self._constant(bytes(len(codes)))
        if codes == "B":
            return f"BYTES[{values}]"
        name = "write_" + codes.replace("?", "o")
        self.names[name] = struct.Struct(">" + codes).pack
        return f"{name}({values})"

    def _flush(self) -> None:
        """Emit code for the queued fixed-size writes."""
        if self.pending:
            self._write(f"out.append({self._packed()})")
            self.pending = []

    def _length(self, length: str) -> None:
        """Emit code that writes the queued fields and then the length prefix in the variable `length`."""
        if not self.flexible:
            self._fixed("i", length)
            self._flush()
            return
        short = self._packed(("B", length))
        long = f"uvarint({length})"
        if self.pending:
            long = f"{self._packed()} + {long}"
            self.pending = []
        self._write(f"out.append({short} if {length} < 128 else {long})")

    def _unless_null(self, field: FieldSpec, value: str) -> bool:
        """Emit code that writes a null, and open an `else` branch for other values.

        The `else` branch raises `depth` by one, which the caller must undo. Return False, and emit nothing, if the
        field is not nullable in this version.
        """
        if not field.nullable.covers(self.version):
            return False
        before = list(self.pending)
        self._write(f"if {value} is None:")
        self.depth += 1
        self.pending.append(self._null(field))
        self._flush()
        self.depth -= 1
        self._write("else:")
        self.depth += 1
        self.pending = before
        return True

    def _null(self, field: FieldSpec) -> tuple[str, str]:
        """Return the struct format and the value that encode a null for this field."""
        if self.flexible:
            return "x", ""
        return ("h" if field.type == "string" else "i"), "-1"

    # --- structs

    def _struct(self, cls: type[Any], source: str) -> None:
        """Emit code that writes all fields of the struct in the variable `source`."""
        schema = schema_of(cls)
        for field in schema.fields:
            if not field.versions.covers(self.version) and not field.ignorable:
                self._absent(schema.name, field, source)
        present = [field for field in schema.fields if field.versions.covers(self.version)]
        plain = [field for field in present if not field.tagged.covers(self.version)]
        tagged = sorted(
            (field for field in present if field.tagged.covers(self.version)), key=lambda field: field.tag or 0
        )
        spare = [field for field in plain if self._is_usually_empty(field)]
        if len(spare) + bool(tagged) < 2:
            self._fields(plain, tagged, source)
            return
        # Several fields are nearly always empty. Emit a fast branch for that case, which writes them in the same struct
        # call as the adjacent fields.
        conditions = [self._spare_condition(field, f"{source}.{field.name}") for field in spare]
        conditions += [f"not ({self._differs(field, f'{source}.{field.name}')})" for field in tagged]
        before = list(self.pending)
        self._write(f"if {' and '.join(conditions)}:")
        self.depth += 1
        for field in plain:
            if field in spare:
                self.pending.append(self._spare_bytes(field))
            else:
                self._value(field, f"{source}.{field.name}")
        if self.flexible:
            self._fixed("x")
        self._flush()
        self.depth -= 1
        self._write("else:")
        self.depth += 1
        self.pending = before
        self._fields(plain, tagged, source)
        self._flush()
        self.depth -= 1

    def _fields(self, plain: list[FieldSpec], tagged: list[FieldSpec], source: str) -> None:
        """Emit code that writes a struct's regular fields and then its tagged fields."""
        for field in plain:
            self._value(field, f"{source}.{field.name}")
        if tagged:
            self._tags(tagged, source)
        elif self.flexible:
            self._fixed("x")

    def _is_usually_empty(self, field: FieldSpec) -> bool:
        """Return whether a field is nearly always empty.

        An array is assumed to be empty if it is nullable, or was added in a later version. A string or bytes field is
        assumed to be empty if its default is null.
        """
        if field.type == "array":
            return field.versions.low > self.first or field.nullable.covers(self.version)
        return field.type in ("string", "bytes") and field.nullable.covers(self.version) and field.default is None

    def _spare_condition(self, field: FieldSpec, value: str) -> str:
        """Return the source of a condition that holds if a usually empty field is empty."""
        return f"{value} is None" if field.nullable.covers(self.version) else f"not {value}"

    def _spare_bytes(self, field: FieldSpec) -> tuple[str, str]:
        """Return the struct format and the value that encode a null or an empty array."""
        if field.nullable.covers(self.version):
            return self._null(field)
        return ("B", "1") if self.flexible else ("i", "0")

    def _absent(self, name: str, field: FieldSpec, source: str) -> None:
        """Emit a check for a field that does not exist in this version.

        The check raises CannotEncode if the field is set.
        """
        self._write(f"if {self._differs(field, f'{source}.{field.name}')}:")
        self._write(f'    raise CannotEncode("{self.title} cannot carry {name}.{field.name}")')

    def _differs(self, field: FieldSpec, value: str) -> str:
        """Return the source of a condition that holds if `value` differs from the field's default."""
        default = field.default
        if field.has_new_default():
            return f"{value} is None or {value}" if field.nullable.covers(self.version) else value
        if default is None:
            return f"{value} is not None"
        if default is False:
            return value
        if isinstance(default, (int, str)):
            return f"{value} != {default!r}"
        constant = self._constant(default)
        return f"{value} is not {constant} and {value} != {constant}"

    def _tags(self, tagged: list[FieldSpec], source: str) -> None:
        """Emit code that writes the tagged fields that differ from their defaults."""
        conditions = [self._differs(field, f"{source}.{field.name}") for field in tagged]
        values = self._local("some")
        # Usually no tag is set. The tag count of 0 is then written in the same struct call as the preceding fields.
        before = list(self.pending)
        self._write(f"if {' or '.join(f'({condition})' for condition in conditions)}:")
        self.depth += 1
        self._flush()
        self._write(f"{values} = 0")
        outer = self._local("outer")
        tags = self._local("tags")
        self._write(f"{outer} = out")
        self._write(f"{tags} = []")
        for field, condition in zip(tagged, conditions, strict=True):
            self._write(f"if {condition}:")
            self.depth += 1
            self._write("out = []")
            self._value(field, f"{source}.{field.name}")
            self._flush()
            self._write("body = join(out)")
            self._write(f"{tags} += (uvarint({field.tag}), uvarint(len(body)), body)")
            self._write(f"{values} += 1")
            self.depth -= 1
        self._write(f"out = {outer}")
        self._write(f"out.append(uvarint({values}))")
        self._write(f"out += {tags}")
        self.depth -= 1
        self._write("else:")
        self.depth += 1
        self.pending = [*before, ("x", "")]
        self._flush()
        self.depth -= 1

    # --- values

    def _value(self, field: FieldSpec, source: str) -> None:
        """Emit code that writes one field, whose value is the expression `source`."""
        if field.type in FIXED:
            self._fixed(FIXED[field.type], source)
        elif field.type == "struct":
            self._nested(field, source)
        elif field.type == "array":
            self._array(field, source)
        elif field.type == "string":
            self._text(field, source)
        else:
            self._octets(field, source)

    def _nested(self, field: FieldSpec, source: str) -> None:
        """Emit code that writes a nested struct, preceded by a presence byte if it is nullable."""
        assert field.struct is not None
        value = self._local("s")
        if not field.nullable.covers(self.version):
            self._write(f"{value} = {source}")
            self._struct(field.struct, value)
            return
        self._flush()
        self._write(f"{value} = {source}")
        self._write(f"if {value} is None:")
        self._write('    out.append(b"\\xff")')
        self._write("else:")
        self.depth += 1
        self._fixed("b", "1")
        self._struct(field.struct, value)
        self._flush()
        self.depth -= 1

    def _text(self, field: FieldSpec, source: str) -> None:
        """Emit code that writes a string, using the cache of encoded strings."""
        if not field.nullable.covers(self.version):
            self._flush()
            self._write(f"out.append(texts[{source}])")
            return
        value = self._local("s")
        self._write(f"{value} = {source}")
        self._unless_null(field, value)
        self._flush()
        self._write(f"out.append(texts[{value}])")
        self.depth -= 1

    def _octets(self, field: FieldSpec, source: str) -> None:
        """Emit code that writes a bytes or records field with its length prefix."""
        value = self._local("b")
        length = self._local("n")
        self._write(f"{value} = {source}")
        deeper = self._unless_null(field, value)
        self._write(f"{length} = len({value}){' + 1' if self.flexible else ''}")
        self._length(length)
        if field.type == "records" and self.chunks:
            self._write(f"if type({value}) in BYTES_LIKE:")
            self._write(f"    out.append({value})")
            self._write("else:")
            self._write("    chunks.append(join(out))")
            self._write(f"    chunks.append({value})")
            self._write("    out.clear()")
        else:
            self._write(f"out.append({value})")
        self.depth -= deeper

    def _array(self, field: FieldSpec, source: str) -> None:
        """Emit code that writes an array's count and items."""
        item = field.item
        assert item is not None
        value = self._local("a")
        length = self._local("n")
        self._write(f"{value} = {source}")
        deeper = self._unless_null(field, value)
        self._write(f"{length} = len({value}){' + 1' if self.flexible else ''}")
        self._length(length)
        if item.type in FIXED and item.type not in ("bool", "uuid"):
            self._numbers(FIXED[item.type], value)
            self.depth -= deeper
            return
        element = self._local("x")
        self._write(f"for {element} in {value}:")
        self.depth += 1
        if item.struct is not None and field.memoized:
            self._memoized(item.struct, element)
        elif item.struct is not None:
            self._struct(item.struct, element)
        else:
            self._value(item, element)
        self._flush()
        self.depth -= 1 + deeper

    def _memoized(self, cls: type[Any], element: str) -> None:
        """Emit code that writes an array's item. An item of a subclass is encoded once, and must hold no file slice."""
        start = self._local("start")
        is_shared = f"type({element}) is not {self._constant(cls)}"
        self._write(f"if {is_shared}:")
        self._write(f"    if {element}.encoded:")
        self._write(f"        out.append({element}.encoded)")
        self._write("        continue")
        self._write(f"    {start} = len(out)")
        self._struct(cls, element)
        self._flush()
        self._write(f"if {is_shared}:")
        self._write(f"    {element}.encoded = join(out[{start}:])")

    def _numbers(self, code: str, value: str) -> None:
        """Emit code that writes an array of numbers with one struct call."""
        self.names[f"write_some_{code}"] = number_writers(code)
        self._write(f"if {value}:")
        self._write(f"    if len({value}) < {SHORT_LIMIT}:")
        self._write(f"        out.append(write_some_{code}[len({value})](*{value}))")
        self._write("    else:")
        self._write(f'        out.append(pack(">%d{code}" % len({value}), *{value}))')
