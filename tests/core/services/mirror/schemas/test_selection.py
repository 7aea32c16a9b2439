"""A tenant gets the schemas of its mirrored topics, and keeps those that its records use."""

import random
import shlex
import struct
import uuid
from dataclasses import replace
from unittest.mock import Mock

import pytest

from moldau.core.log.producer_state.transactions import build_marker
from moldau.core.protocol.batch import ProducerSequence, Record, RecordBatch, build_batch
from moldau.core.protocol.mirrors import MirrorConfig
from moldau.core.protocol.stored.schemas import KeyType, SchemasKey, encode
from moldau.core.services.mirror.schemas.checkpoint import SelectionCheckpoint
from moldau.core.services.mirror.schemas.schema_log import SchemaLog
from moldau.core.services.mirror.schemas.selection import SchemaSelection
from moldau.core.services.mirror.schemas.selection_problems import selection_problems
from moldau.core.services.mirror.schemas.usage_scan import UsageScan, schema_ids
from moldau.registry.store.state import RegistryState
from moldau.serialization.wire_format import VALUE_HEADER, prefix
from tests.support.mirrors import schema_record

MIRROR = MirrorConfig(tenant="red", topics="red.*", excluded_topics="red-secret")


def replayed(records, **options):
    log = SchemaLog()
    rows = [Record(offset, 0, *record) for offset, record in enumerate(records)]
    log.replay(RecordBatch(build_batch(rows, **options)))
    return log


def config(scope, **fields):
    return SchemasKey(KeyType.CONFIG, scope).encode(), encode(fields)


def reference(subject):
    return [{"name": subject, "subject": subject, "version": 1}]


SOURCE = replayed(
    [
        schema_record("currency", 1),
        schema_record("money", 2, references=reference("currency")),
        schema_record("money", 3, version=2),
        schema_record("red-value", 4, references=reference("money")),
        schema_record("red-secret-value", 5),
        schema_record("blue-value", 6),
        schema_record("com.Order", 7),
        schema_record("blue-com.Order", 7),
        schema_record(":.blue:com.Other", 7),
        schema_record("com.Order", 8, version=2),
        schema_record("alias-target-key", 9),
        schema_record("red-com.Refund", 10),
        schema_record(":.__tenant.blue.id:red-value", 11),
        config("red-key", alias="alias-target-key"),
        config("blue-key", alias="red-value"),
        *(config(scope, compatibilityLevel="FULL") for scope in (None, "red-value", "blue-value", ":.blue:")),
    ]
).entries
SELECTED = {("currency", 1), ("money", 1), ("red-value", 1), ("alias-target-key", 1), ("red-com.Refund", 1)}


def selection(used_ids=(), held=None, source=SOURCE, mirror=MIRROR):
    return SchemaSelection((mirror,), frozenset({"red"}), frozenset(used_ids)).apply(source, held or {})


def select(used_ids=(), held=None, source=SOURCE):
    return selection(used_ids, held, source).entries


def versions(entries):
    return {(key.name, key.version) for key in entries if key.version}


def test_references_alias_targets_and_own_settings_come_with_a_subject():
    assert versions(select()) == SELECTED
    assert {key.name for key in select() if not key.version} == {None, "red-key", "red-value"}


def test_an_id_adds_nothing_and_is_reported():
    result = selection({3, 4, 6, 7, 11})
    assert result.entries == select()
    assert result.needed == ["com.Order", "money", "blue-value"]


def test_an_id_keeps_what_the_tenant_has():
    result = selection({6, 7}, held=SOURCE)
    assert versions(result.entries) == SELECTED | {("blue-value", 1), ("com.Order", 1), ("com.Order", 2)}
    assert (result.kept, result.needed) == (["com.Order", "blue-value"], [])
    assert select({6, 7}, held=result.entries) == result.entries


@pytest.mark.parametrize("version", [2, 3])
def test_a_kept_subject_gets_no_new_schema(version):
    later = {**SOURCE, **replayed([schema_record("com.Order", 12, version)]).entries}
    result = selection({7, 12}, held=SOURCE, source=later)
    assert {entry.id for key, entry in result.entries.items() if key.name == "com.Order"} - {8} == {7}
    assert result.needed == ["com.Order"]


def test_the_suggested_command_adds_the_needed_subjects_to_the_setting():
    before = replace(MIRROR, subjects="money")
    problem, advice, others = selection_problems("old", before, selection({6, 7}, mirror=before))
    assert (problem.is_note, problem.text.rpartition(": ")[2]) == (False, "com.Order, blue-value")
    assert others.text.endswith(": :.blue:com.Other, blue-com.Order, red-secret-value")
    pattern = shlex.split(advice.text.split("`")[1])[-1].removeprefix("schemas.subjects=")
    added = versions(selection({6, 7}, mirror=replace(MIRROR, subjects=pattern)).entries) - SELECTED
    assert {name for name, _ in added} == {"money", "com.Order", "blue-value"}


def test_a_schema_that_the_source_has_deleted_stays_as_soft_deleted():
    kept = select(held=SOURCE, source={})
    assert kept[SchemasKey(KeyType.SCHEMA, "red-value", 1)].fields["deleted"]
    assert select(held=kept, source={}) == kept


def test_ids_are_read_from_prefixes_and_headers_but_not_from_longs():
    guid = uuid.UUID(int=5)
    record = Record(
        offset=0, timestamp=0, key=None, value=prefix(3) + b"x", headers=((VALUE_HEADER, b"\1" + guid.bytes),)
    )
    assert list(schema_ids(record)) == [3, str(guid)]
    assert list(schema_ids(Record(offset=0, timestamp=0, key=None, value=(7 << 24).to_bytes(8)))) == []


def selection_for_key(key, held):
    scan = UsageScan(SelectionCheckpoint(0), Mock(), Mock())
    scan.collect([Record(0, 0, key, prefix(4))], known=range(1, 12))
    ids = (frozenset(scan.used_ids), frozenset(scan.key_ids))
    return SchemaSelection((MIRROR,), frozenset({"red"}), *ids).apply(SOURCE, held)


def test_a_windowed_key_neither_blocks_a_promotion_nor_gets_into_a_command():
    windowed_long = struct.pack(">qq", 110_000_000, 1_798_900_000_000)
    suspicion, others = selection_problems("old", MIRROR, selection_for_key(windowed_long, held={}))
    assert (suspicion.is_note, others.is_note) == (True, True)
    assert suspicion.text.endswith(": blue-value")
    assert "`" not in suspicion.text
    assert "blue-value" not in others.text


def test_the_id_of_a_key_keeps_what_the_tenant_has():
    result = selection_for_key(prefix(7) + b"x", held=SOURCE)
    assert (result.kept, result.suspected) == (["com.Order"], [])


@pytest.mark.parametrize("commit", [False, True])
def test_only_committed_schemas_count(commit):
    log = replayed([schema_record("a", 1)], producer=ProducerSequence(7, 0, 0), transactional=True)
    assert not log.entries
    log.replay(RecordBatch(build_marker((7, 0), 0, 0, commit=commit)))
    assert bool(log.entries) == commit


@pytest.mark.parametrize("seed", range(10))
def test_the_entries_equal_the_state_of_a_registry(seed):
    choose = random.Random(seed).choice
    records = []
    for schema_id in range(1, 40):
        subject = choose(["a", "b", ":.c:a"])
        record = schema_record(subject, schema_id, choose([1, 2, 3]), references=reference("x"))
        deletion = SchemasKey(KeyType.DELETE_SUBJECT, subject).encode(), encode({"version": 2})
        clearing = SchemasKey(KeyType.CLEAR_SUBJECT, choose([subject, ":.c:", None])).encode(), b"{}"
        records.append(choose([record, record, (record.key, None), deletion, clearing, config(subject, n=schema_id)]))
    state = RegistryState()
    for record in records:
        state.replay(*record)
    entries = replayed(records).entries
    assert {key: entry.fields for key, entry in entries.items()} == state.contents()
    for version in state.versions("a", deleted=True):
        assert entries[SchemasKey(KeyType.SCHEMA, *version.place)].identifiers == {version.id, version.guid}


def test_the_stored_checkpoint_is_read_only_by_its_own_mirror():
    key = b'{"keytype":"NOOP","subject":"moldau.mirror","magic":0}'
    value = b'{"created_ms":5,"source_offset":9,"start_offset":4,"used_ids":[7,"g"],"positions":[["orders",0,120]]}'
    log = replayed([(key, value)])
    assert SelectionCheckpoint.of(log, 5) == SelectionCheckpoint(
        created_ms=5, source_offset=9, start_offset=4, used_ids=(7, "g"), positions=(("orders", 0, 120),)
    )
    assert SelectionCheckpoint.of(log, 6) == SelectionCheckpoint(6, source_offset=1)
    assert SelectionCheckpoint.of(replayed([(key, b'{"created_ms":5,"key_ids":[2]}')]), 5).key_ids == (2,)
