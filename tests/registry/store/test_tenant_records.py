"""The stored form of a tenant's records."""

from __future__ import annotations

import pytest

from moldau.core.protocol.stored.schemas import SchemasRecord
from moldau.registry.store.state import RegistryState
from moldau.registry.store.tenant_records import TenantKey, from_stored, to_stored

RED = TenantKey("red", "a_B-1")
SAMPLES = [
    (
        b'{"keytype":"SCHEMA","subject":":.__tenant.red.a_B-1:t-value","version":1,"magic":1}',
        b'{"subject":":.__tenant.red.a_B-1:t-value","version":1,"id":7,"references":[{"name":"A","subject":"a",'
        b'"version":1},{"name":"B","subject":":.__tenant.red.a_B-1.lab:b","version":1}],"schema":"\\"int\\""}',
    ),
    (
        b'{"keytype":"CONFIG","subject":":.__tenant.red.a_B-1:","magic":0}',
        b'{"subject":":.__tenant.red.a_B-1:","compatibilityLevel":"FULL"}',
    ),
    (
        b'{"keytype":"CONTEXT","tenant":"default","context":".__tenant.red.a_B-1.lab","magic":0}',
        b'{"tenant":"default","context":".__tenant.red.a_B-1.lab"}',
    ),
    (
        b'{"keytype":"NOOP","subject":":.__tenant.red.a_B-1:","magic":0}',
        b'{"subject":":.__tenant.red.a_B-1:","largestIds":{".__tenant.red.a_B-1":2100000000}}',
    ),
]


@pytest.mark.parametrize(("key", "value"), SAMPLES)
def test_a_record_is_written_as_it_was_read(key: bytes, value: bytes) -> None:
    found = from_stored(key, value)
    assert found is not None
    assert b"__tenant" not in found[1].key + (found[1].value or b"")
    assert to_stored(*found) == SchemasRecord(key, value)


def test_stored_records_reach_only_their_tenant() -> None:
    state = RegistryState()
    for key, value in SAMPLES:
        state.replay(key, value)
    red = state.of_tenant(RED)
    assert (red.subjects(), red.level(None), red.contexts()) == (["t-value"], "FULL", [".", ".lab"])
    assert [each.subject for each in red.versions("t-value")[0].references] == ["a", ":.lab:b"]
    assert red.largest_id(".") == 2_100_000_000
    assert (state.subjects(), state.level(None), state.contexts(), state.largest_ids()) == ([], "BACKWARD", ["."], {})
    for key, _ in SAMPLES:
        state.replay(key, None)
    assert state.tenants == {}


def test_the_range_of_a_tenants_ids_never_moves() -> None:
    assert RED.id_base == 94_866_938
