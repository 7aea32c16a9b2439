"""Random programs that read one topic of a chain, and write the next."""

import json
import time
from dataclasses import dataclass, field, make_dataclass, replace
from random import Random
from typing import NamedTuple

import msgspec
import pydantic

from moldau import streams
from moldau.streams import App, SqlError, lit, when
from tests.serialization.masks.generated.steps import HEADER, LOOKUP, LOOKUP_KEY, Shape, Steps, text

PEOPLE = "people"
PEOPLE_SHAPE = Shape(("id", "email", "city"), frozenset({"email"}))
CAPTURED = "shop.public.people"  # a captured table, whose column `email` was renamed to `contact`
RENAMED_MS = int(time.time() * 1000) - 30 * 60_000
_ATTEMPTS = 50


class InputRecord(NamedTuple):
    key: bytes
    value: bytes
    time_ms: int
    headers: tuple[tuple[str, bytes], ...] = ((HEADER, b"plain"),)


def input_records(mark, now_ms):
    """Return the records of the topics with the masked column. One is late, and two cannot be decoded."""

    def person(number, minutes_ago, **changes):
        value = {"id": str(number), "email": f"{mark.text}{number}@example.org", "city": f"town{number % 2}"}
        return InputRecord(str(number).encode(), json.dumps(value | changes).encode(), now_ms - minutes_ago * 60_000)

    people = [person(number, 60 - 10 * number) for number in range(1, 6)]
    people += [person(6, 90), person(7, 5, email=[mark.text]), person(8, 5)._replace(value=mark.text.encode())]
    return {LOOKUP: [person(int(LOOKUP_KEY), 100)], PEOPLE: people}


def change_events(mark, key_column):
    """Return the records of the captured table: two from before the rename, and two from after it."""
    records = []
    for number, minutes in enumerate([-20, -10, 10, 20], 1):
        name = "email" if minutes < 0 else "contact"
        row = {"id": str(number), name: f"{mark.text}{number}@example.org", "city": f"town{number % 2}"}
        key = name if key_column == "contact" else key_column
        event = {"op": "c", "source": {}, "before": None, "after": row}
        headers = () if minutes < 0 else (("moldau.renames", b'[["email","contact","1"]]'),)
        encoded = json.dumps({key: row[key]}).encode(), json.dumps(event).encode()
        records.append(InputRecord(*encoded, RENAMED_MS + minutes * 60_000, headers))
    return records


@dataclass
class Program:
    """A program, and the model of its output. `topics` are those that must be created for it."""

    app: App
    output: str
    shape: Shape
    steps: list[str]
    topics: list[str] = field(default_factory=list)


def random_program(rng, name, topic, shape):
    """Return a program that reads `topic`. Steps that do not fit together are drawn again."""
    for _ in range(_ATTEMPTS):
        steps = Steps(Random(rng.random()), App(name, defaults="0.7"))
        try:
            is_view = topic != CAPTURED and steps.rng.random() < 0.3
            program = (_view if is_view else _python_program)(steps, topic, shape)
            program.app.plan()
        except (ValueError, TypeError, SqlError) as error:
            print(f"rejected {steps.chosen}: {error}")
        else:
            print(f"{name} reads {topic}: {program.steps}, {program.shape}")
            return program
    raise AssertionError(f"all of {_ATTEMPTS} programs were rejected")


def _view(steps, topic, shape):
    name = steps.app.name
    columns = ", ".join(f'"{column}" TEXT' for column in shape.columns)
    if steps.rng.random() < 0.3:
        columns += ", own_key TEXT PRIMARY KEY"
        shape = shape.having(shape.as_dict() | {"own_key": shape.is_key_secret})
    query, shape = steps.sql_query("t", shape)
    steps.app.sql(f"""
        CREATE TABLE t ({columns}) WITH (topic = '{topic}', dead_letters = '{name}_failed');
        CREATE MATERIALIZED VIEW {name}_out AS {query}""")
    return Program(steps.app, f"{name}_out", shape, [columns, *steps.chosen], [f"{name}_failed"])


def _python_program(steps, topic, shape):
    rng = steps.rng
    name = steps.app.name
    stream, shape = _captured_source(steps) if topic == CAPTURED else _source(steps, topic, shape)
    for _ in range(rng.randrange(1, 4)):
        stream, shape = steps.add(stream, shape)
    output, other = f"{name}_out", f"{name}_other"
    topics = [output, other, f"{name}_failed", f"{name}_late"]
    if steps.chosen[0].startswith("struct"):  # the model does not know whether the class's aliases are written
        steps.side_outputs.append(stream)
        stream = stream.select(**{name: text(name) for name in shape.columns})
    column = steps.column(shape)
    match rng.choice(["fixed"] * 4 + ["expression", "function"]):
        case "fixed":
            stream.to(output)
        case "expression":
            stream.to(when(text(column).str.contains("1")).then(lit(other)).otherwise(output), topics=[output, other])
        case _:
            stream.to(lambda value: other if "1@" in str(value) else output)
    for number, side in enumerate(steps.side_outputs):
        topics.append(f"{name}_side{number}")
        side.to(topics[-1])
    return Program(steps.app, output, shape, steps.chosen, topics)


def _source(steps, topic, shape):
    """Read a topic as dicts, or with a class whose fields have other names than in the topic."""
    app = steps.app
    kind = steps.rng.choice(["dict", "dict", "struct", "model", "hook"])
    renamed = {old: f"{old}_in_{app.name}" for old in shape.columns}
    if kind == "struct":
        fields = [(new, str | None, msgspec.field(default=None, name=old)) for old, new in renamed.items()]
        value = msgspec.defstruct("Row", fields)
    elif kind == "model":
        fields = {new: (str | None, pydantic.Field(None, validation_alias=old)) for old, new in renamed.items()}
        value = pydantic.create_model("Row", **fields)
    elif kind == "hook":
        value = steps.rng.choice([_class_with_hook, _model_with_hook])(shape.columns, steps.column(shape))
        shape = replace(shape, is_opaque=True)
    else:
        value = dict
    if kind in ("struct", "model"):
        shape = shape.having({new: old in shape.secret for old, new in renamed.items()})
    is_table = steps.rng.random() < 0.2
    steps.chosen.append(f"{kind} {'table' if is_table else 'stream'}")
    if is_table:
        return app.table(topic, value=value, name="source", dead_letters=f"{app.name}_failed"), shape
    return app.stream(topic, value=value, dead_letters=f"{app.name}_failed", late_records=f"{app.name}_late"), shape


def _captured_source(steps):
    """Read the captured table, whose masked column was renamed, by its old or its new name."""
    column = steps.rng.choice(["email", "contact"])
    value = msgspec.defstruct("Row", [(name, str | None, None) for name in ("id", column, "city")])
    renames = [("email", "contact", RENAMED_MS)] if column == "contact" else []
    steps.chosen.append(f"captured {column}")
    options = {"value": value, "changes": "debezium", "renames": renames, "dead_letters": f"{steps.app.name}_failed"}
    shape = Shape(("id", column, "city"), frozenset({column}), is_key_secret=True)
    return steps.app.table(CAPTURED, name="source", **options), shape


def edited_programs(rng, name, topic, shape):
    """Return two versions of a program. Only the first copies a secret column, if there is one, into `extra`."""
    group = rng.choice(shape.columns)
    has_state = rng.random() < 0.5
    versions = []
    for copied in min(shape.secret, default=group), min(set(shape.columns) - shape.secret, default=group):
        app = App(name, defaults="0.7")
        stream = app.stream(topic, errors="skip").select(a=text(group), extra=text(copied))
        if has_state:
            stream = stream.group_by("a").aggregate("latest", extra=streams.max("extra"))
        stream.to(f"{name}_out")
        result = shape.having({"a": group in shape.secret, "extra": True}, is_key_secret=True)
        versions.append(Program(app, f"{name}_out", result, [f"state: {has_state}", copied], [f"{name}_out"]))
    print(f"{name} reads {topic} and is edited: {[version.steps for version in versions]}")
    return versions


def _class_with_hook(columns, copied):
    def copy_to_first(self):
        setattr(self, columns[0], getattr(self, copied))

    fields = [(name, str | None, None) for name in columns]
    return make_dataclass("Row", fields, namespace={"__post_init__": copy_to_first})


def _model_with_hook(columns, copied):
    fields = dict.fromkeys(columns, (str | None, None))
    validator = pydantic.field_validator(columns[-1])(lambda value, info: info.data.get(copied, value))
    return pydantic.create_model("Row", __validators__={"copy_to_last": validator}, **fields)
