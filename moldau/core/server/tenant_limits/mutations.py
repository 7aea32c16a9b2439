"""Limits the rate at which a tenant creates and deletes partitions. User quotas apply too."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.tenants.limits_config import MUTATION_RATE
from moldau.core.server.quotas.client_quotas import MutationQuota
from moldau.core.server.quotas.rates import TokenBucket
from moldau.core.server.tenant_limits.account import TenantAccount
from moldau.core.server.tenant_limits.pacer import COMMIT_NS, PARTITION_NS
from moldau.security.tenants.limit_reached import LimitReached

BURST_S = 10


class TenantMutationQuota(MutationQuota):
    """Applies both the tenant's and the user's mutation quota to one request.

    Requests of old API versions are normally delayed instead of rejected. But even these are rejected if the delay
    would exceed the maximum throttle time.
    """

    __slots__ = ("_account", "_of_user")

    def __init__(self, account: TenantAccount, of_user: MutationQuota, now_ms: int, *, strict: bool) -> None:
        """Combine the tenant's and the user's controller mutation quotas for one request."""
        rate = account.config.mutation_rate
        bucket = account.mutations = account.mutations or TokenBucket(rate, BURST_S, now_ms)
        super().__init__(bucket, rate, now_ms, strict=strict)
        self._account = account
        self._of_user = of_user

    def admit(self, partitions: int) -> Refusal | None:
        """Charge the tenant's and the user's quota for creating or deleting partitions.

        Return an error if the request is rejected.
        """
        account = self._account
        bucket = self._bucket
        rate = self._rate
        now_ms = self._now_ms
        assert bucket is not None
        ahead_ms = bucket.wait_ms(rate, now_ms)
        if ahead_ms > (0 if self._strict else account.config.throttle_max_ms):
            self.wait_ms = min(ahead_ms, account.config.throttle_max_ms)
            detail = f"it creates or deletes partitions too fast. Retry in {ahead_ms} ms"
            reached = LimitReached(account.tenant.name, MUTATION_RATE, int(rate), detail)
            account.rejected(reached)
            return reached.refusal(ErrorCode.THROTTLING_QUOTA_EXCEEDED)
        refused = self._of_user.admit(partitions)
        if refused is None:
            bucket.take(partitions, rate, now_ms)
            if account.pacer is not None:
                account.pacer.charge(COMMIT_NS + partitions * PARTITION_NS)
        own_ms = 0 if self._strict else min(bucket.wait_ms(rate, now_ms), account.config.throttle_max_ms)
        self.wait_ms = max(own_ms, self._of_user.wait_ms)
        return refused
