"""Generates the Python source of a decoder for one version of a declared message.

The source is one flat function. Adjacent fixed-size fields, and the first byte of a length that follows them, are read
with a single `struct` call. Nested structs and arrays are inlined, and objects are built with positional arguments.
Input is untrusted, so the decoder checks that an array's items can fit into the remaining bytes before it creates the
list. Other lengths need no check of their own. Slicing stops at the end of the buffer, other reads past the end raise
IndexError or struct.error, and the final position is compared with `end`.

Each message has a fast decoder and a careful decoder. The careful decoder accepts invalid UTF-8, and limits the total
number of array items in a request. The fast decoder calls the careful one if it meets an invalid string, or a request
that could have too many items.

Messages without `records` are first copied to `bytes`, which is cheaper than reading through a memoryview.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from functools import cache
from typing import Any

from moldau.core.base.errors import CorruptData
from moldau.core.protocol import primitives
from moldau.core.protocol.interned_structs import ITEMS_MAX, ITEMS_MIN, interned_structs
from moldau.core.protocol.primitives import MAX_ARRAY, MAX_ITEMS, MAX_TAGS, SHORT_LIMIT
from moldau.core.protocol.schema import FieldSpec, schema_of

Decoder = Callable[[Any, int, int], tuple[Any, int]]

# These constants decide when the fast decoder may skip counting the array items of a request. In a request, it only
# reads arrays whose count fits into one byte. Such arrays can exceed the item limit only if they are nested more than
# SHALLOW levels deep, in a frame of more than LARGE bytes.
SHALLOW = 2
LARGE = 64 << 10

FIXED = {
    "bool": "?",
    "int8": "b",
    "int16": "h",
    "int32": "i",
    "int64": "q",
    "uint16": "H",
    "uint32": "I",
    "float64": "d",
    "uuid": "16s",
}
_CLASSIC_PREFIX = {"string": "h", "bytes": "i", "records": "i", "array": "i"}

number_readers = cache(primitives.number_readers)
text_readers = cache(primitives.text_readers)
compact_text_readers = cache(primitives.compact_text_readers)


def min_size(fields: tuple[FieldSpec, ...], version: int, flexible: bool) -> int:
    """Return the minimum encoded size of a struct with these fields at `version`."""
    size = 1 if flexible else 0
    for field in fields:
        if field.versions.covers(version) and not field.tagged.covers(version):
            size += _smallest_value(field, version, flexible)
    return size


def _smallest_value(field: FieldSpec, version: int, flexible: bool) -> int:
    """Return the minimum encoded size of one field at `version`."""
    if field.type in FIXED:
        return struct.calcsize(">" + FIXED[field.type])
    if field.struct is not None:
        if field.nullable.covers(version):
            return 1
        return min_size(schema_of(field.struct).fields, version, flexible)
    return 1 if flexible else struct.calcsize(">" + _CLASSIC_PREFIX[field.type])


def holds_records(cls: type[Any]) -> bool:
    """Return whether a message has a `records` field at any depth."""
    for field in schema_of(cls).fields:
        inner = field.item or field
        if inner.type == "records" or (inner.struct is not None and holds_records(inner.struct)):
            return True
    return False


def array_depth(cls: type[Any]) -> int:
    """Return how deeply the arrays of a message are nested."""
    deepest = 0
    for field in schema_of(cls).fields:
        inner = field.item or field
        below = array_depth(inner.struct) if inner.struct is not None else 0
        deepest = max(deepest, below + (field.item is not None))
    return deepest


class DecoderSource:
    """Generates the source of one decoder.

    `pending` collects adjacent fixed-size reads, so that they can be emitted as one struct call.
    """

    def __init__(self, cls: type[Any], version: int, careful: Decoder | None = None) -> None:
        """Generate the source of a decoder for one version of a message.

        `careful` is the slower decoder that can handle all input. If it is given, generate a fast decoder that falls
        back to it for difficult input. Otherwise, generate the careful decoder itself.
        """
        schema = schema_of(cls)
        self.version = version
        self.flexible = schema.flexible.covers(version)
        self.names: dict[str, Any] = {
            "CorruptData": CorruptData,
            "StructError": struct.error,
            "uvarint": primitives.read_uvarint,
            "length_tail": primitives.length_tail,
            "array_tail": primitives.array_tail,
            "long_text": primitives.lenient_text if careful is None else primitives.long_text,
            "uvarint_tail": primitives.uvarint_tail,
            "skip_tags": primitives.skip_tags,
            "unpack_from": struct.unpack_from,
            "careful": careful,
        }
        self.lines: list[str] = []
        self.depth = 2
        self.pending: list[tuple[str, str]] = []
        self.counter = 0
        self.views = holds_records(cls)
        self.careful = careful is None
        self.counted = self.careful and schema.kind == "request"
        self.hands_over = not self.careful and schema.kind == "request"
        if self.views:
            self.again = "return careful(buf, start, end)"
        else:
            self.again = "return careful(source, start, stop)"
        self.title = f"{schema.name} v{version}"
        self.text = self._whole(cls)

    def make(self) -> Decoder:
        """Compile the generated source and return the decoder function."""
        exec(compile(self.text, f"<decoder of {self.title}>", "exec"), self.names)
        decoder: Decoder = self.names["decode"]
        return decoder

    # --- the frame of the function

    def _whole(self, cls: type[Any]) -> str:
        """Return the complete source of the `decode` function for the message class `cls`."""
        message = self._struct(cls)
        if self.views:
            arguments = "buf, p, end"
            result = "p"
            head = ["    if type(buf) is not memoryview:", "        buf = memoryview(buf)", "    start = p"]
        else:
            arguments = "source, start, stop"
            result = "start + p"
            head = [
                "    buf = source[start:stop]",
                "    if type(buf) is not bytes:",
                "        buf = bytes(buf) if type(buf) is bytearray else buf.tobytes()",
                "    p = 0",
                "    end = len(buf)",
            ]
        if self.counted:
            head.append(f"    left = {MAX_ITEMS}")
        if self.hands_over and array_depth(cls) > SHALLOW:
            head += [f"    if end - p > {LARGE}:", f"        {self.again}"]
        return "\n".join(
            [
                f"def decode({arguments}):",
                *head,
                "    try:",
                *self.lines,
                f"        made = {message}",
                "    except (IndexError, StructError):",
                f'        raise CorruptData("{self.title} ends early") from None',
                *([] if self.careful else ["    except UnicodeDecodeError:", f"        {self.again}"]),
                "    if p > end:",
                f'        raise CorruptData("{self.title} is longer than its frame")',
                f"    return made, {result}",
                "",
            ]
        )

    def _write(self, line: str) -> None:
        self.lines.append("    " * self.depth + line)

    def _local(self, stem: str) -> str:
        """Return a new, unique variable name for the generated code."""
        self.counter += 1
        return f"{stem}{self.counter}"

    def _constant(self, value: Any, stem: str) -> str:
        """Make `value` a global of the generated code, and return its name."""
        name = self._local(stem)
        self.names[name] = value
        return name

    # --- fixed-size runs

    def _fixed(self, code: str, target: str) -> None:
        """Queue a fixed-size read with the struct format `code` into the variable `target`."""
        self.pending.append((code, target))

    def _flush(self, held: int = 0) -> None:
        """Emit code for the queued fixed-size reads.

        The code advances the read position `p` past these fields, except for the last `held` bytes.
        """
        if not self.pending:
            return
        codes = "".join(code for code, _ in self.pending)
        targets = [target for _, target in self.pending]
        self.pending = []
        if codes == "B":
            self._write(f"{targets[0]} = buf[p]")
            if not held:
                self._write("p += 1")
        elif codes == "?":
            self._write(f"{targets[0]} = buf[p] != 0")
            self._write("p += 1")
        else:
            name = "read_" + codes.replace("?", "o")
            layout = struct.Struct(">" + codes)
            self.names[name] = layout.unpack_from
            self._write(f"{', '.join(targets)}{',' if len(targets) == 1 else ''} = {name}(buf, p)")
            self._write(f"p += {layout.size - held}")

    # --- structs

    def _struct(self, cls: type[Any]) -> str:
        """Emit code to read the fields of one struct. Return the expression that builds the struct."""
        schema = schema_of(cls)
        self.names[cls.__name__] = cls
        arguments: list[str] = []
        last = 0  # the number of arguments to pass; the later ones keep their defaults
        tagged: list[tuple[FieldSpec, str]] = []
        for field in schema.fields:
            if not field.versions.covers(self.version):
                arguments.append(self._default(field))
                continue
            target = self._local("v")
            arguments.append(target)
            last = len(arguments)
            if field.tagged.covers(self.version):
                tagged.append((field, target))
            else:
                self._value(field, target)
        if self.flexible:
            self._tags(schema.name, tagged)
        self._flush()
        return f"{cls.__name__}({', '.join(arguments[:last])})"

    def _default(self, field: FieldSpec) -> str:
        """Return the source expression for a field's default value."""
        if field.has_new_default():
            return "[]"
        if field.default is None or isinstance(field.default, (int, str)):
            return repr(field.default)
        return self._constant(field.default, "default")

    def _tags(self, name: str, tagged: list[tuple[FieldSpec, str]]) -> None:
        """Emit code that reads or skips the tagged fields of a struct."""
        for field, target in tagged:
            self._write(f"{target} = {self._default(field)}")
        count = self._local("t")
        self._fixed("B", count)
        self._flush()
        self._write(f"if {count}:")
        self.depth += 1
        if not tagged:
            self._write(f"p = skip_tags(buf, p, {count}, end)")
        else:
            self._known_tags(name, count, tagged)
        self.depth -= 1

    def _known_tags(self, name: str, count: str, tagged: list[tuple[FieldSpec, str]]) -> None:
        """Emit a loop that decodes the declared tagged fields and skips unknown tags."""
        tag = self._local("tag")
        size = self._local("size")
        stop = self._local("stop")
        self._write(f"if {count} > 127:")
        self._write(f"    {count}, p = uvarint_tail(buf, p, {count})")
        self._write(f"    if {count} > {MAX_TAGS}:")
        self._write(f'        raise CorruptData("{name} has too many tagged fields")')
        self._write(f"for _ in range({count}):")
        self.depth += 1
        self._write(f"{tag}, p = uvarint(buf, p)")
        self._write(f"{size}, p = uvarint(buf, p)")
        self._write(f"{stop} = p + {size}")
        self._write(f"if {stop} > end:")
        self._write(f'    raise CorruptData("a tagged field of {name} extends past the end of the message")')
        for index, (field, target) in enumerate(tagged):
            self._write(f"{'elif' if index else 'if'} {tag} == {field.tag}:")
            self.depth += 1
            self._value(field, target)
            self._flush()
            self._write(f"if p != {stop}:")
            self._write(f'    raise CorruptData("{name}.{field.name} does not match the size in its tag")')
            self.depth -= 1
        self._write("else:")
        self._write(f"    p = {stop}")
        self.depth -= 1

    # --- values

    def _value(self, field: FieldSpec, target: str) -> None:
        """Emit code that reads one field into the variable `target`. A fixed-size read is only queued."""
        nullable = field.nullable.covers(self.version)
        if field.type in FIXED:
            self._fixed(FIXED[field.type], target)
        elif field.type == "struct":
            self._nested(field, target, nullable)
        else:
            self._sized(field, target, nullable)

    def _nested(self, field: FieldSpec, target: str, nullable: bool) -> None:
        """Emit code that reads a nested struct into the variable `target`."""
        assert field.struct is not None
        if not nullable:
            self._write(f"{target} = {self._struct(field.struct)}")
            return
        present = self._local("n")
        self._fixed("b", present)
        self._flush()
        self._write(f"{target} = None")
        # Kafka marks a null struct with -1, or with 0 in a tagged field.
        self._write(f"if {present} >= {0 if field.tag is None else 1}:")
        self.depth += 1
        self._write(f"{target} = {self._struct(field.struct)}")
        self.depth -= 1

    def _sized(self, field: FieldSpec, target: str, nullable: bool) -> None:
        """Emit code that reads a length-prefixed value.

        A compact prefix is the length plus one, and 0 means null. A classic prefix uses -1 for null.
        """
        length = self._local("n")
        if not self.flexible:
            self._fixed(_CLASSIC_PREFIX[field.type], length)
            self._flush()
            self._write(f"if {length} >= 0:")
        elif field.type == "string":
            self._compact_text(field, target, length, nullable)
            return
        else:
            self._fixed("B", length)
            self._flush()
            self._long_length(field, length)
            self._write(f"if {length}:")
        self.depth += 1
        if field.type == "array":
            self._array(field, target, length)
        else:
            self._octets(field, target, f"{length} - 1" if self.flexible else length)
        self.depth -= 1
        self._write("else:")
        self.depth += 1
        self._null(field, target, nullable)
        self.depth -= 1

    def _refuse(self, condition: str, why: str) -> None:
        """Emit code that raises CorruptData if `condition` holds."""
        self._write(f"if {condition}:")
        self._write(f'    raise CorruptData("{self.title}: {why}")')

    def _null(self, field: FieldSpec, target: str, nullable: bool) -> None:
        """Emit code that handles a null: it assigns None, or raises CorruptData if the field is not nullable."""
        if nullable:
            self._write(f"{target} = None")
        else:
            self._write(f'raise CorruptData("{self.title}: {field.name} is null")')

    def _long_length(self, field: FieldSpec, length: str) -> None:
        """Emit code that handles a compact length of more than one byte."""
        self._write(f"if {length} > 127:")
        if field.type == "array":
            self._write(f"    {self.again if self.hands_over else f'{length}, p = array_tail(buf, p, {length})'}")
            return
        # Two-byte lengths are common, so read them inline. A function call would dominate the cost of a small batch.
        second = self._local("n")
        self._write(f"    {second} = buf[p]")
        self._write(f"    if {second} < 128:")
        self._write(f"        {length} = {length} & 127 | {second} << 7")
        self._write("        p += 1")
        self._write("    else:")
        self._write(f"        {length}, p = length_tail(buf, p, {length})")

    def _compact_text(self, field: FieldSpec, target: str, length: str, nullable: bool) -> None:
        """Emit code that reads a compact string. The fast decoder reads short strings inline, without a call."""
        self._fixed("B", length)
        self._flush(held=1)
        if self.views:
            # Unpacking a struct is faster than slicing a memoryview.
            self.names["read_compact_text"] = compact_text_readers()
            short = SHORT_LIMIT
            text = f"read_compact_text[{length}](buf, p)[0].decode()"
        else:
            short = 128
            text = f"buf[p + 1:p + {length}].decode()"
        if self.careful:
            self._write(f"if {length}:")
        else:
            self._write(f"if 0 < {length} < {short}:")
            self._write(f"    {target} = {text}")
            self._write(f"    p += {length}")
            self._write(f"elif {length}:")
        self._write(f"    {target}, p = long_text(buf, p, {length})")
        if not nullable:
            self._write(f"    if {target} is None:")
            self.depth += 2
            self._null(field, target, nullable)
            self.depth -= 2
        self._write("else:")
        self.depth += 1
        self._null(field, target, nullable)
        self._write("p += 1")
        self.depth -= 1

    def _octets(self, field: FieldSpec, target: str, length: str) -> None:
        """Emit code to read a field's content, once its length is known.

        The field's type is `string`, `bytes` or `records`.
        """
        stop = self._local("stop")
        self._write(f"{stop} = p + {length}")
        if field.type == "string":
            manner = ', "replace"' if self.careful else ""
            self._write(f'{target} = str(buf[p:{stop}], "utf-8"{manner})')
        elif field.type == "bytes" and self.views:
            self._write(f"if {stop} > end:")
            self._write(f'    raise CorruptData("{self.title}: {field.name} is longer than its frame")')
            self._write(f"{target} = bytes(buf[p:{stop}])")
        else:
            self._write(f"{target} = buf[p:{stop}]")
        self._write(f"p = {stop}")

    def _array(self, field: FieldSpec, target: str, count: str) -> None:
        """Emit code that checks an array's item count and reads its items.

        The variable `count` holds the array's prefix, which is the count plus one in flexible versions.
        """
        item = field.item
        assert item is not None
        least = _smallest_value(item, self.version, self.flexible)
        need = count if least == 1 else f"{count} * {least}"
        if not self.flexible:
            self._refuse(f"{need} > end - p or {count} > {MAX_ARRAY}", f"{field.name} has more items than bytes")
            if self.hands_over:
                self._write(f"if {count} > 127:")
                self._write(f"    {self.again}")
        elif self.views or not self.hands_over:
            # Check that the items can fit into the remaining bytes. The fast decoder omits this check for a flexible
            # request without records. In such a request, the count is small and the buffer ends with the request. A
            # false count therefore soon causes an error anyway.
            self._refuse(f"{need} > end - p + {least}", f"{field.name} has more items than bytes")
        if self.counted:
            self._write(f"left -= {count}")
            self._refuse("left < 0", "too many array items in total")
        if item.type in FIXED and item.type not in ("bool", "uuid"):
            if self.flexible:
                self._write(f"{count} -= 1")
            self._numbers(FIXED[item.type], target, count)
            return
        self._write(f"{target} = []")
        if field.interned and item.struct is not None:
            self._interned(item.struct, target, count, least)
        # For short arrays, a while loop is cheaper than a range.
        self._write(f"while {count} > 1:" if self.flexible else f"while {count}:")
        self.depth += 1
        self._write(f"{count} -= 1")
        if item.struct is not None:
            element = self._struct(item.struct)
        else:
            element = self._local("v")
            self._value(item, element)
            self._flush()
        self._write(f"{target}.append({element})")
        self.depth -= 1

    def _interned(self, cls: type[Any], target: str, count: str, size: int) -> None:
        """Emit code that tries to look up all items of an array. If that succeeds, `count` leaves none to decode."""
        fields = tuple(
            (field.name, FIXED[field.type])
            for field in schema_of(cls).fields
            if field.versions.covers(self.version) and not field.tagged.covers(self.version)
        )
        read = self._constant(interned_structs(cls, fields, self.flexible).read, "read_interned")
        self._write(f"if {ITEMS_MIN} <= {count} <= {ITEMS_MAX}:")
        self._write(f"    {target} = {read}(buf, p, {count} - {int(self.flexible)})")
        self._write(f"    p += {size} * len({target})")
        self._write(f"    {count} -= len({target})")

    def _numbers(self, code: str, target: str, count: str) -> None:
        """Emit code that reads an array of numbers with one struct call."""
        self.names[f"read_some_{code}"] = number_readers(code)
        self._write(f"if {count} < {SHORT_LIMIT}:")
        self._write(f"    {target} = list(read_some_{code}[{count}](buf, p))")
        self._write("else:")
        self._write(f'    {target} = list(unpack_from(">%d{code}" % {count}, buf, p))')
        self._write(f"p += {count} * {struct.calcsize('>' + code)}")
