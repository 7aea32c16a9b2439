"""Manages delegation tokens on a broker: their settings, SCRAM credentials and expiry.

A token's secret is never stored. It is derived from the token id and `delegation.token.secret.key`, so changing that
key invalidates all tokens.
"""

from __future__ import annotations

import base64
import os
from collections.abc import Callable
from functools import partial

from moldau.core.base.clock import Clock
from moldau.core.base.errors import Refusal
from moldau.core.base.executors import Executor
from moldau.core.base.pending import Pending
from moldau.core.config.token_config import DelegationTokenOptions
from moldau.core.metadata.controller.quorum_controller import QuorumController
from moldau.core.metadata.decision import Decision
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.security import delegation_tokens
from moldau.core.metadata.security.delegation_tokens import DelegationTokenConfig, NewToken, Token
from moldau.core.metadata.topics.topic_creation import RandomBytes
from moldau.security.sasl.scram import (
    ITERATIONS_MIN,
    SALT_BYTES,
    ScramCredential,
    ScramLookupResult,
    ScramMechanism,
    credential,
    salted_password,
)

CACHED_MAX = 10_000


class DelegationTokenManager:
    """Creates, renews, expires and looks up delegation tokens.

    SCRAM credentials are derived in the `worker` thread, because that takes milliseconds and releases the GIL.
    """

    def __init__(
        self,
        config: DelegationTokenOptions,
        controller: QuorumController,
        clock: Clock,
        random: RandomBytes,
        worker: Executor,
    ) -> None:
        self.terms = DelegationTokenConfig(config.secret, config.lifetime_max_ms, config.renewal_ms)
        self._interval_ms = config.check_interval_ms
        self._controller = controller
        self._clock = clock
        self._random = random
        self._worker = worker
        self._credentials: dict[tuple[str, ScramMechanism], ScramCredential] = {}
        self._due_ms = 0

    def create(self, wanted: NewToken) -> Pending[Token | Refusal]:
        return self._controller.decide(
            lambda _, now_ms: delegation_tokens.decide_creation(wanted, self.terms, now_ms, self._random)
        )

    def renew(self, secret: bytes, principal: str, period_ms: int) -> Pending[int | Refusal]:
        """Extend a token's lifetime. The result is its new expiry time."""
        return self._change(delegation_tokens.decide_renewal, secret, principal, period_ms)

    def expire(self, secret: bytes, principal: str, period_ms: int) -> Pending[int | Refusal]:
        """Expire a token now or after `period_ms`. The result is its new expiry time."""
        return self._change(delegation_tokens.decide_expiry, secret, principal, period_ms)

    def known(
        self, image: MetadataImage, token_id: str, mechanism: ScramMechanism
    ) -> ScramLookupResult | Pending[ScramLookupResult]:
        """Look up the SCRAM credential of a delegation token, deriving and caching it on first use."""
        token = delegation_tokens.find(image, token_id, self._clock.wall_ms())
        if token is None or not token.owner.startswith(delegation_tokens.USER):
            return ScramLookupResult(None)
        place = (token_id, mechanism)
        user = token.owner.removeprefix(delegation_tokens.USER)
        expires_ms = min(token.expiration_timestamp, token.max_timestamp)
        if place in self._credentials:
            return ScramLookupResult(self._credentials[place], user, expires_ms)
        answer: Pending[ScramLookupResult] = Pending()

        def done(derived: ScramCredential | None, _error: BaseException | None) -> None:
            if derived is not None:
                while len(self._credentials) >= CACHED_MAX:
                    del self._credentials[next(iter(self._credentials))]
                self._credentials[place] = derived
            answer.complete(ScramLookupResult(derived, user, expires_ms))

        self._worker.submit(partial(_credential, self.terms.secret, token_id, mechanism), done)
        return answer

    def tick(self, now_ms: int) -> None:
        """Remove expired tokens periodically."""
        if now_ms >= self._due_ms:
            self._due_ms = now_ms + self._interval_ms
            image = self._controller.image
            wall_ms = self._clock.wall_ms()
            if any(delegation_tokens.is_expired(token, wall_ms) for token in delegation_tokens.tokens(image)):
                self._controller.decide(delegation_tokens.decide_removal)

    def _change(
        self, decide: Callable[..., Decision[int | Refusal]], secret: bytes, principal: str, period_ms: int
    ) -> Pending[int | Refusal]:
        """Ask the controller to change a token's expiry time, using the decision function `decide`."""
        return self._controller.decide(
            lambda image, now_ms: decide(image, secret, principal, period_ms, self.terms, now_ms)
        )


def _credential(key: str, token_id: str, mechanism: ScramMechanism) -> ScramCredential:
    """Derive a token's SCRAM credential in the worker thread. The password is its HMAC in base64."""
    password = base64.b64encode(delegation_tokens.token_hmac(key, token_id)).decode()
    salt = os.urandom(SALT_BYTES)
    return credential(mechanism, salted_password(mechanism, password, salt, ITERATIONS_MIN), salt, ITERATIONS_MIN)
