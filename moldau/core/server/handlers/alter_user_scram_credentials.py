"""AlterUserScramCredentials v0 (KIP-554): one result per user; a user that is named twice is rejected."""

from __future__ import annotations

from moldau.core.base.errors import Refusal, code_and_message
from moldau.core.base.pending import Pending
from moldau.core.metadata.security.scram import ScramDeletion, ScramResults, ScramUpsertion
from moldau.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext


@handles(AlterUserScramCredentialsRequest)
def alter_user_scram_credentials(
    ctx: RequestContext, request: AlterUserScramCredentialsRequest, version: int
) -> Pending[AlterUserScramCredentialsResponse]:
    deletions = [ScramDeletion(each.name, each.mechanism) for each in request.deletions]
    upsertions = [
        ScramUpsertion(each.name, each.mechanism, each.iterations, bytes(each.salt), bytes(each.salted_password))
        for each in request.upsertions
    ]
    names = [each.name for each in deletions] + [each.name for each in upsertions]

    def answer(outcome: ScramResults | Refusal) -> AlterUserScramCredentialsResponse:
        if isinstance(outcome, Refusal):
            outcome = dict.fromkeys(names, outcome)
        results = [AlterUserScramCredentialsResult(user, *code_and_message(error)) for user, error in outcome.items()]
        return AlterUserScramCredentialsResponse(results=results)

    return ctx.controller.alter_scram_credentials(deletions, upsertions).map(answer)
