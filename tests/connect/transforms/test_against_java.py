"""Our transforms and the real classes of Kafka Connect and Debezium get the same generated settings and records."""

from __future__ import annotations

import json
import re
import subprocess
from collections import Counter
from datetime import date, time
from decimal import Decimal
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest

from moldau.connect import BadSettings, Schema
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.converters.json_envelope import schema_to_json
from moldau.connect.transforms import Record, TransformFailed
from moldau.connect.transforms.java.values import exact_float32, millis_of
from moldau.connect.transforms.registry import PREDICATES, TRANSFORMS, build_steps
from moldau.connect.transforms.step import Step
from tests.support import peer
from tests.support.apps import debezium
from tests.support.apps.debezium_recordings import record_if_asked, recorded
from tests.support.apps.transform_cases import KAFKA, Case, debezium_case, kafka_case
from tests.support.requirements import need_peer, unavailable

READER = JsonConverter({})
# Debezium 3.7.0 may fail on a payload that it cannot expand, although it documents that the text is kept.
_UNEXPANDED = re.compile(r'with type (STRUCT|ARRAY): class java.lang.String for field: "payload"')


def with_exact_default(schema: dict[str, Any]) -> dict[str, Any]:
    """Java 17 prints some 32-bit floats with more digits than they need."""
    has_one = schema.get("type") == "float" and isinstance(schema.get("default"), float)
    return schema | {"default": exact_float32(schema["default"])} if has_one else schema


def in_java(cases: list[Case], *more_jars: Path) -> list[Any]:
    path = ":".join(f"{folder}/*" for folder in (peer.libraries(), *more_jars))
    command = ["java", *peer.TOOL_JVM, "-cp", path, str(peer.SOURCES / "TransformRecords.java")]
    lines = "\n".join(map(json.dumps, cases))
    done = subprocess.run(command, input=lines, capture_output=True, encoding="utf-8", timeout=600, check=False)
    assert done.returncode == 0, done.stderr
    return [json.loads(line, object_hook=with_exact_default) for line in done.stdout.split("\n")[:-1]]


def record_of(given: dict[str, Any]) -> Record:
    (key, key_schema), (value, value_schema) = (
        READER.decode(given[side] and given[side].encode()) for side in ("key", "value")
    )
    headers = [(name, text.encode()) for name, text in given["headers"]]
    return Record(
        given["topic"],
        value,
        key,
        given["timestamp"],
        headers,
        value_schema,
        key_schema,
        given["partition"],
        given["offset"],
    )


def step_of(case: Case) -> Step:
    group = "predicates" if ".predicates." in case["type"] else "transforms"
    settings = {"transforms": "it", "transforms.it.type": "Filter", group: "it", f"{group}.it.type": case["type"]}
    if group == "predicates":
        settings["transforms.it.predicate"] = "it"
    return build_steps(settings | {f"{group}.it.{name}": text for name, text in case["settings"].items()})[0]


def is_same(java: Any, ours: Any) -> bool:
    match java:
        case {"$millis": millis}:
            return isinstance(ours, date | time) and millis_of(ours) == millis
        case {"$decimal": text}:
            return isinstance(ours, Decimal) and str(ours) == text
        case {"$bytes": text}:
            return bytes.fromhex(text) == ours
        case {"$float": text}:
            return isinstance(ours, float) and repr(exact_float32(ours)) == repr(float(text))
        case {"$double": text}:
            return isinstance(ours, float) and repr(ours) == repr(float(text))
        case dict():
            return (
                isinstance(ours, dict) and java.keys() == ours.keys() and all(is_same(java[k], ours[k]) for k in java)
            )
        case list():
            return isinstance(ours, list) and len(java) == len(ours) and all(map(is_same, java, ours))
        case _:
            return type(java) is type(ours) and java == ours


def schema_json(schema: Schema | None) -> Any:
    return schema and json.loads(msgspec.json.encode(schema_to_json(schema, False)), object_hook=with_exact_default)


def shown(record: Record) -> dict[str, Any]:
    return {
        **{name: getattr(record, name) for name in ("topic", "partition", "timestamp", "key", "value")},
        **{name: schema_json(getattr(record, name)) for name in ("key_schema", "value_schema")},
        "headers": [[name, value if value is None else value.decode()] for name, value in record.headers],
    }


def difference(step: Step, given: dict[str, Any], java: Any) -> str | None:
    record = record_of(given)
    if step.predicate is not None:
        return None if step.predicate.test(record) == java else f"Java's predicate says {java}"
    key, value = record.key, record.value
    try:
        result = step.transform.apply(record)
    except TransformFailed as error:
        return None if java and java.keys() & {"error", "unwritable"} else f"only we fail: {error}"
    if repr((key, value)) != repr(((again := record_of(given)).key, again.value)):
        return "the input was changed in place"
    if java is None or result is None:
        return None if java is result else f"only one drops it; Java: {java}"
    if "unwritable" in java:
        return None  # Java's own converter rejects the result, such as text with the schema of a timestamp
    if isinstance(result, Record) and _UNEXPANDED.search(java.get("error", "")):
        return None if isinstance(result.value["payload"], str) else "only we expand the payload"
    if "error" in java:
        return f"only Java fails: {java['error']}"
    assert isinstance(result, Record)
    ours = shown(result)
    if given["offset"] is not None:
        java["partition"] = given["partition"]  # a sink's offsets belong to it
    for side in (java, ours):  # the order of a Java map's entries is arbitrary
        is_loose = any('"schema": null' in (given[each] or "") for each in ("key", "value"))
        side["headers"] = [
            [n, sorted(text) if is_loose and "{" in (text or "") else text] for n, text in side["headers"]
        ]
    for name, expected in java.items():
        if not (expected == ours[name] if name.endswith("schema") else is_same(expected, ours[name])):
            return f"{name}: Java has {expected}, and we have {ours[name]}"
    return None


def compare(cases: list[Case], results_in_java: list[Any]) -> None:
    differences: dict[str, list[str]] = {}
    transformed: Counter[str] = Counter()
    for case, results in zip(cases, results_in_java, strict=True):
        found: list[str] = []
        try:
            step = step_of(case)
        except BadSettings as bad:
            # TimestampRouter finds a bad pattern only with each record.
            is_invalid = "invalid" in results or all(isinstance(each, dict) and "error" in each for each in results)
            found = [] if is_invalid else [f"only we reject the settings: {bad}"]
        else:
            if "invalid" in results:
                found = [f"only Java rejects the settings: {results}"]
            else:
                for given, java in zip(case["records"], results, strict=True):
                    transformed[case["type"]] += not isinstance(java, dict) or "topic" in java
                    found += [f"{why}\n  {given}"] if (why := difference(step, given, java)) else []
        for why in found:
            differences.setdefault(case["type"], []).append(f"{case['settings']}: {why}")
    assert not differences, "\n".join(
        f"{name} ({len(found)}) {min(found, key=len)}" for name, found in differences.items()
    )
    # Agreeing on errors alone would prove little.
    assert all(transformed[name] >= count for name, count in Counter(case["type"] for case in cases).items())


@pytest.mark.external
@pytest.mark.parametrize(
    ("seed", "rounds"), [(1, 20), pytest.param(2, 100, marks=[pytest.mark.prove, pytest.mark.timeout(600)])]
)
def test_transforms_and_predicates_equal_those_of_kafka_connect(seed: int, rounds: int) -> None:
    need_peer()
    random = Random(seed)
    names = [each.alias for each in (*TRANSFORMS, *PREDICATES) if each.name.startswith(KAFKA)]
    assert len(names) == 29
    cases = [kafka_case(random, name) for name in names for _ in range(rounds)]
    compare(cases, in_java(cases))


@pytest.mark.prove
@pytest.mark.timeout(600)
def test_transforms_equal_those_of_debezium() -> None:
    if lacking := debezium.missing(["postgres"]):
        unavailable(lacking)
    random = Random(3)
    names = [each.name for each in TRANSFORMS if each.name.startswith("io.debezium.")]
    names.remove("io.debezium.transforms.UnwrapFromEnvelope")  # Debezium no longer has it
    cases = [debezium_case(random, name) for name in names for _ in range(150)]
    results = in_java(cases, debezium.folder("postgres"))
    record_if_asked("transforms", [cases[::6], results[::6]])
    compare(cases, results)


@pytest.mark.slow
def test_transforms_equal_those_recorded_from_debezium() -> None:
    compare(*recorded("transforms"))
