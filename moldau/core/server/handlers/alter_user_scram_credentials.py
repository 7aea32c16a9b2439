"""AlterUserScramCredentials v0 (KIP-554): creates, changes and deletes SCRAM credentials.

Each user gets one result. A user that is named twice is rejected.
"""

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
    deletions = [ScramDeletion(user.name, user.mechanism) for user in request.deletions]
    upsertions = [
        ScramUpsertion(user.name, user.mechanism, user.iterations, bytes(user.salt), bytes(user.salted_password))
        for user in request.upsertions
    ]
    names = [user.name for user in deletions] + [user.name for user in upsertions]

    def answer(outcome: ScramResults | Refusal) -> AlterUserScramCredentialsResponse:
        if isinstance(outcome, Refusal):
            outcome = dict.fromkeys(names, outcome)
        results = [AlterUserScramCredentialsResult(user, *code_and_message(error)) for user, error in outcome.items()]
        return AlterUserScramCredentialsResponse(results=results)

    return ctx.controller.alter_scram_credentials(deletions, upsertions).map(answer)
