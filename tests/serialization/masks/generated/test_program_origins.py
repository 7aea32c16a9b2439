"""Chains of random programs run in memory. What their origins leave unmasked never has the marked value."""

import json
from collections import Counter
from contextlib import closing
from datetime import timedelta
from random import Random

import pytest

from moldau.serialization.masks.inheritance import inherited_masks
from moldau.serialization.masks.rules import TopicMask, apply_rules, column_rules
from moldau.streams import TestDriver
from moldau.streams.origins.outputs import OutputOrigins
from tests.serialization.masks.generated.marks import Mark, count_public_columns
from tests.serialization.masks.generated.programs import PEOPLE, PEOPLE_SHAPE, input_records, random_program
from tests.serialization.masks.generated.steps import LOOKUP
from tests.support.scale import seed_range

pytestmark = [pytest.mark.slow, pytest.mark.essential]

NOW_MS = 1_700_000_000_000


def own_mask(topic):
    return column_rules(topic, "email").of(topic) if topic in (PEOPLE, LOOKUP) else TopicMask()


def decoded(data):
    try:
        return None if data is None else json.loads(data)
    except ValueError:
        return data


def shown(record, mask):
    """Return a record's key, value and headers as a mask leaves them."""
    key = decoded(record.key)
    return (
        apply_rules(mask.key_rules(has_fields=isinstance(key, dict | list)), {}, key),
        apply_rules(mask.value, {}, decoded(record.value)),
        [(name, mask.header_text(name) or value) for name, value in record.headers],
    )


def written_by(program, inputs):
    """Run a program on the records of its input topics, and return the records of all topics that it writes."""
    with closing(TestDriver(program.app, now_ms=NOW_MS)) as driver:
        for topic, records in inputs.items():
            for key, value, time_ms, *_, headers in records:
                driver.send(topic, value, key=key, at=time_ms, headers=headers)
        driver.advance(timedelta(minutes=10))
        topics = {program.output, *program.topics, *program.app.plan().written_topics}
        return {topic: driver.read(topic) for topic in sorted(topics)}


def check_chain(seed, counts):
    print(f"chain {seed}")
    rng = Random(seed)
    mark = Mark(rng)
    records = input_records(mark, NOW_MS)
    topic, shape = PEOPLE, PEOPLE_SHAPE
    derivations = set()
    for number in range(rng.randrange(1, 4)):
        program = random_program(rng, f"p{number}", topic, shape)
        written = written_by(program, {name: records[name] for name in (LOOKUP, topic)})
        origins = OutputOrigins(program.app.plan())
        derivations.update(*map(origins.derivations_of, written))
        masks = inherited_masks(derivations, written, own_mask, lambda _: frozenset())
        for name, found in written.items():
            counts["marked topics"] += bool(mark.found_in(str(found)))
            leak = mark.found_in(str([shown(record, masks[name]) for record in found]))
            assert not leak, f"chain {seed} shows the mark in {name}"
        topic, shape = program.output, program.shape
        records |= written
        for record in [record for record in written[topic] if record.value][:1]:
            value = shown(record, masks[topic])[1]
            count_public_columns(shape, value, counts)


def test_origins_hide_the_mark_and_leave_public_columns():
    counts = Counter()
    seeds = seed_range("mask_origins", test=24, prove=10_000)
    for seed in seeds:
        check_chain(seed, counts)
    print(counts)
    assert counts["marked topics"] >= 2 * len(seeds)
    assert counts["visible"] >= len(seeds) / 2
    assert counts["hidden"] <= counts["visible"] / 4
