"""Credentials and quotas of users: who may not alter them is told so for each entry."""

from __future__ import annotations

from moldau.core.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    AlterEntityData,
    AlterEntryData,
    OpData,
)
from moldau.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from tests.support.wire.connection import Wire


def test_only_an_authorized_user_can_alter_credentials(me: Wire, stranger: Wire) -> None:
    wanted = [ScramCredentialUpsertion(name, 1, 4096, b"salt", b"salted") for name in ("a", "b")]
    request = AlterUserScramCredentialsRequest([ScramCredentialDeletion("a", 1)], wanted)
    refused = stranger.call(request, AlterUserScramCredentialsResponse, 0).results
    assert [(each.user, each.error_code) for each in refused] == [("a", 31), ("b", 31)]
    request = AlterUserScramCredentialsRequest(upsertions=wanted)
    assert [each.error_code for each in me.call(request, AlterUserScramCredentialsResponse, 0).results] == [0, 0]


def test_only_an_authorized_user_can_alter_quotas(me: Wire, stranger: Wire) -> None:
    entries = [AlterEntryData([AlterEntityData("user", name)], [OpData("producer_byte_rate", 1e9)]) for name in "ab"]
    request = AlterClientQuotasRequest(entries)
    refused = stranger.call(request, AlterClientQuotasResponse, 1).entries
    assert [(each.error_code, each.entity[0].entity_name) for each in refused] == [(31, "a"), (31, "b")]
    assert [each.error_code for each in me.call(request, AlterClientQuotasResponse, 1).entries] == [0, 0]
