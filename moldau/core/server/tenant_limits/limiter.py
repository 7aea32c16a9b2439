"""Tracks each tenant's usage against its limits, by measuring this broker and by asking the other brokers."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from moldau.core.base.clock import Clock
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.tenants.limits_config import TenantLimitsConfig
from moldau.core.server.tenant_limits.account import Holdings, TenantAccount
from moldau.core.server.tenant_limits.exchange import Send, UsageExchange, key_of
from moldau.core.server.tenant_limits.holdings import HoldingsMeter
from moldau.core.server.tenant_limits.usage import TenantUsage, total_usage
from moldau.security.tenants.limit_reached import LimitReached
from moldau.security.tenants.tenant import Tenant, owner_of

_NOTHING = Holdings()
TICK_SLACK_MS = 20  # the interval is shortened by this much, so that a slightly early tick is not skipped


@dataclass(eq=False, repr=False)
class TenantLimiter:
    """Holds a usage account for each tenant that has connected to this broker or has data on it.

    `identity` is the node id and a string that differs at each start. `send` sends a request to another broker, and is
    None on a controller-only node.
    """

    config: TenantLimitsConfig
    _clock: Clock
    _image: Callable[[], MetadataImage]
    _meter: HoldingsMeter
    identity: tuple[int, str]
    send: Send | None

    def __post_init__(self) -> None:
        self.exchange = UsageExchange(*self.identity, self.send or (lambda *_: None), self._learned)
        self._accounts: dict[str, TenantAccount] = {}
        self._due_ms = 0
        self.on_logged: Callable[[LimitReached, int], None] = lambda *_: None  # called when a rejection is logged

    def account(self, tenant: Tenant) -> TenantAccount:
        """Return a tenant's account, creating it on first use."""
        account = self._accounts.get(tenant.name)
        if account is None or account.tenant.id != tenant.id:
            name = tenant.name
            account = TenantAccount(tenant, self.config, self._clock, lambda: self._meter.storage(self._image(), name))
            account.on_logged = self.on_logged
            account.learn(self.exchange.others(key_of(tenant)))
            self._accounts[name] = account
        return account

    def local_usage(self) -> dict[str, TenantUsage]:
        """Return the usage of each tenant that has used this node, by tenant name."""
        return {name: account.current_usage() for name, account in self._accounts.items()}

    def cluster_usage(self, name: str) -> TenantUsage:
        """Return a tenant's usage in the whole cluster. For other brokers, their last reports are used."""
        tenant = self._image().tenants.get(name)
        account = self._accounts.get(name)
        others = [] if tenant is None else self.exchange.others(key_of(tenant))
        return total_usage(others if account is None else [account.current_usage(), *others])

    def rejected(self, reached: LimitReached) -> None:
        """Count a request that this node's controller has rejected because of a tenant's limit."""
        tenant = self._image().tenants.get(reached.tenant)
        if tenant is not None:
            self.account(tenant).rejected(reached)

    def add_dead_letters(self, topic: str, size: int) -> str | None:
        """Charge dead letters to the topic's tenant, if any. Return an error message if a limit rejects them."""
        tenant = owner_of(self._image().tenants, topic)
        return None if tenant is None else self.account(tenant).add_dead_letters(size)

    def tenants_changed(self) -> None:
        """Apply changed tenant limits, and drop the accounts of deleted tenants."""
        tenants = self._image().tenants
        for name, account in list(self._accounts.items()):
            tenant = tenants.get(name)
            if tenant is None or tenant.id != account.tenant.id:
                del self._accounts[name]
            elif tenant is not account.tenant:
                account.set_tenant(tenant)
        self.exchange.retain(lambda key: (now := tenants.get(key.partition("/")[0])) is not None and key_of(now) == key)
        if not tenants:
            self._meter.measure(self._image())  # clears the meter's caches

    def tick(self, now_ms: int) -> None:
        """Once per interval, measure and publish the local usage, and ask the other brokers for theirs."""
        image = self._image()
        if not image.tenants or now_ms < self._due_ms:
            return
        self._due_ms = now_ms + self.config.usage_interval_ms - TICK_SLACK_MS
        held = self._meter.measure(image)
        for name in held.keys() - self._accounts.keys():
            self.account(image.tenants[name])
        for name, account in self._accounts.items():
            if account.measured(held.get(name, _NOTHING), now_ms):
                self.exchange.publish(key_of(account.tenant), account.usage)
        if self.send is not None:
            self.exchange.ask(image)

    def _learned(self, key: str, more: tuple[int, int, int]) -> None:
        """Pass another broker's new usage report to the tenant's account, if it has one here."""
        account = self._accounts.get(key.partition("/")[0])
        if account is not None and key_of(account.tenant) == key:
            account.learn(self.exchange.others(key), more)
