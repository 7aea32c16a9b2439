"""The limits on partitions and topic settings are exact, because the controller decides them.

For the other limits, each broker adds its own current usage to the reports of the other brokers, which are up to one
second old. No share is reserved. A load on one broker gets the whole limit. A load that moves gets half of the limit at
once, and the rest within a few seconds.

So a tenant can exceed a limit by what other brokers accepted in the last second, and by these amounts on each broker:

- **Storage:** 1% of the limit and one request, with its replicas. A partition that changes its leader is not counted
  for up to 2.5 seconds. Set a produce rate to bound the excess.
- **Remote storage:** the records that are not uploaded yet when the limit is reached. They are still uploaded. Limit
  the local storage to bound them.
- **Byte rates:** a burst of one second's worth, plus what the connections have in flight. That is at most 10 more
  seconds' worth and one request, plus a response to each waiting ShareFetch. Later throttling makes up for the burst.
- **Request time:** one second's worth and two requests per connection, for which later throttling makes up. A
  connection is always served one request in 10 seconds.
- **Connections, groups and issued producer ids:** at worst, every broker fills the free room. Nothing is closed or
  deleted for that. With one broker these limits are exact.
- **Producer ids that clients invent:** every broker allows the whole limit.

A group or transactional id that is deleted, or whose coordinator moves, can count for one more second. The delays scale
with `moldau.tenant.usage.interval.ms`.

Implementation:
One tenant's account on one broker: counts what it uses, and decides what it may still do. Pure.
"""

from __future__ import annotations

import logging
import math
import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from moldau.core.base.clock import Clock
from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.tenants.limits_config import LOGIN_RATE, MUTATION_RATE, TenantLimitsConfig
from moldau.core.server.quotas.rates import TokenBucket
from moldau.core.server.tenant_limits.pacer import LOGIN_NS, BurstPacer
from moldau.core.server.tenant_limits.producer_ids import RecentProducerIds
from moldau.core.server.tenant_limits.shared_rate import SharedRate
from moldau.core.server.tenant_limits.usage import TenantUsage, total_usage
from moldau.security.tenants.limit_reached import LimitReached
from moldau.security.tenants.tenant import Tenant

log = logging.getLogger("moldau.tenants")

MAX_STORAGE = "max.storage.bytes"
MAX_REMOTE_STORAGE = "max.remote.storage.bytes"
MAX_PRODUCE = "max.produce.bytes.per.second"
MAX_FETCH = "max.fetch.bytes.per.second"
MAX_REQUEST = "max.request.percentage"
MAX_CONNECTIONS = "max.connections"
MAX_GROUPS = "max.groups"
MAX_PRODUCER_IDS = "max.producer.ids"

PRODUCE = 0  # the API key
SMALL_BYTES = 2048  # of a Produce request
UNTIMED = 63  # small Produce requests after each timed one, for a tenant without a request limit
NS_PER_PERCENT = 10_000_000  # of a second
LOG_INTERVAL_MS = 10_000  # for each limit
UNSIZED_GRACE_MS = 5000  # after every start, leaders need a moment to read their manifests
BURST_S = 2  # of logins, and of requests to the controller
TURN_REQUESTS = 64  # of all connections of a tenant with a request limit, before other tenants get their turn
TURN_REQUESTS_MIN = 4  # of one connection
STORAGE_STEPS = 100  # near its limit, a tenant's storage is measured again after each hundredth of it
_unpack_producer_id = struct.Struct(">43xq").unpack_from


@dataclass(slots=True)
class Holdings:
    """What a tenant has in this broker's partitions and coordinators."""

    partitions: int = 0
    storage_bytes: int = 0
    remote_storage_bytes: int = 0
    unsized_partitions: int = 0
    groups: int = 0
    transactional_ids: int = 0


class TenantAccount:
    """`measure_storage` returns the tenant's stored bytes on this broker now, and its highest replication factor."""

    __slots__ = (
        "_changes",
        "_clock",
        "_granted",
        "_has_warned_of_unsized",
        "_held",
        "_log_due_ms",
        "_logins",
        "_measure_storage",
        "_measured_ms",
        "_new_groups",
        "_new_transactional_ids",
        "_others",
        "_producer_ids",
        "_rejections",
        "_storage_free_until",
        "_storage_refusal",
        "_throttle_ms",
        "_unsized_since_ms",
        "blocked",
        "config",
        "connections",
        "fetched",
        "mutations",
        "on_logged",
        "pacer",
        "produced",
        "request_time",
        "tenant",
        "untimed",
        "usage",
        "weight",
    )

    def __init__(
        self, tenant: Tenant, config: TenantLimitsConfig, clock: Clock, measure_storage: Callable[[], tuple[int, int]]
    ) -> None:
        now_ms = clock.monotonic_ms()
        self.config = config
        self._clock = clock
        self._measure_storage = measure_storage
        burst_ms = max(1000, 2 * config.usage_interval_ms)  # room for the use that others report in one piece
        self.produced, self.fetched, self.request_time = (SharedRate(burst_ms) for _ in range(3))
        self.connections = 0
        self.untimed = 0  # small Produce requests that may skip `begin`: they cannot reach a limit
        self._granted = 0  # `untimed` as it was set
        self.weight = 1  # the number of requests that the current one is timed for
        self.usage = TenantUsage()  # as of the last measurement
        self.on_logged: Callable[[LimitReached, int], None] = lambda *_: None  # with the limit's rejections so far
        self.blocked: LimitReached | None = None  # why the batches of the current Produce request are rejected
        self.mutations: TokenBucket | None = None  # on the active controller
        self._others = TenantUsage()
        self._held = Holdings()
        self._measured_ms = now_ms
        self._new_groups: set[str] = set()  # since the last measurement
        self._new_transactional_ids: set[str] = set()
        self._producer_ids = RecentProducerIds(config.producer_id_window_ms, now_ms)
        self._logins = TokenBucket(config.login_rate, BURST_S, now_ms)
        self._changes = TokenBucket(config.mutation_rate, BURST_S, now_ms)
        self._storage_free_until: float = -1  # in terms of `produced.used`
        self._storage_refusal: LimitReached | None = None
        self._rejections: dict[str, int] = {}
        self._throttle_ms: dict[str, int] = {}
        self._log_due_ms: dict[str, int] = {}
        self._unsized_since_ms: int | None = None
        self._has_warned_of_unsized = False
        self.set_tenant(tenant)

    # -- limits and measurements

    def set_tenant(self, tenant: Tenant) -> None:
        self.tenant = tenant
        limits, now_ms = tenant.limits, self._clock.monotonic_ms()
        percentage = limits.request_percentage
        self.produced.set_limit(limits.produce_bytes_per_second, now_ms)
        self.fetched.set_limit(limits.fetch_bytes_per_second, now_ms)
        self.request_time.set_limit(None if percentage is None else percentage * NS_PER_PERCENT, now_ms)
        burst = self.config.burst_percentage
        self.pacer = None if percentage is None or burst == 100 else BurstPacer(self._clock, percentage, burst)
        self._forget_storage_decision()

    def measured(self, held: Holdings, now_ms: int) -> bool:
        """Take a new measurement. Returns whether `usage` has changed."""
        before, elapsed_s = self.usage, max(1, now_ms - self._measured_ms) / 1000
        self._held, self._measured_ms = held, now_ms
        self._new_groups.clear()
        self._new_transactional_ids.clear()
        self._producer_ids.expire(now_ms)
        self._log_unsized(now_ms)
        self._forget_storage_decision()
        usage = self.current_usage()
        if usage == before and not (
            before.produce_bytes_per_second or before.fetch_bytes_per_second or before.request_percentage
        ):
            return False
        # Each rate is the mean of the last interval and of the rate before it.
        usage.produce_bytes_per_second = int(
            (before.produce_bytes_per_second + (usage.bytes_in - before.bytes_in) / elapsed_s) / 2
        )
        usage.fetch_bytes_per_second = int(
            (before.fetch_bytes_per_second + (usage.bytes_out - before.bytes_out) / elapsed_s) / 2
        )
        percentage = (usage.request_time_ns - before.request_time_ns) / NS_PER_PERCENT / elapsed_s
        usage.request_percentage = int((before.request_percentage + percentage) * 50) / 100
        self.usage = usage
        return True

    def current_usage(self) -> TenantUsage:
        """The counts as of now; storage and rates as of the last measurement."""
        held, measured = self._held, self.usage
        return TenantUsage(
            partitions=held.partitions,
            storage_bytes=held.storage_bytes,
            remote_storage_bytes=held.remote_storage_bytes,
            unsized_partitions=held.unsized_partitions,
            connections=self.connections,
            groups=held.groups + len(self._new_groups),
            issued_producer_ids=self._issued_ids(),
            writing_producer_ids=self._producer_ids.writing,
            produce_bytes_per_second=measured.produce_bytes_per_second,
            fetch_bytes_per_second=measured.fetch_bytes_per_second,
            request_percentage=measured.request_percentage,
            bytes_in=self.produced.used,
            bytes_out=self.fetched.used,
            request_time_ns=self.request_time.used,
            rejections=dict(self._rejections),
            throttle_ms=dict(self._throttle_ms),
        )

    def learn(self, others: Sequence[TenantUsage], more: tuple[int, int, int] = (0, 0, 0)) -> None:
        """Take the usage of the other brokers. `more`: bytes in, bytes out and request time that are new in it."""
        now_ms = self._clock.monotonic_ms()
        self._others = total_usage(others)
        self.produced.learn(more[0], (each.produce_bytes_per_second for each in others), now_ms)
        self.fetched.learn(more[1], (each.fetch_bytes_per_second for each in others), now_ms)
        self.request_time.learn(more[2], (each.request_percentage * NS_PER_PERCENT for each in others), now_ms)
        self._forget_storage_decision()

    # -- rates

    def begin(self, key: int, size: int) -> int:
        """Count a request of `size` bytes before it is handled, and return its throttle time so far."""
        time, self.weight = self.request_time, 1
        wait_ms = 0 if time.used <= time.free_until else self.throttle(time, MAX_REQUEST)
        if key != PRODUCE:
            return wait_ms
        produced = self.produced
        used = produced.used + size
        if used <= produced.free_until and used <= self._storage_free_until:
            produced.used = used
            self.blocked = None
            if size <= SMALL_BYTES and time.limit is None:
                self.weight += self._granted - self.untimed
                used += UNTIMED * SMALL_BYTES
                has_room = used <= produced.free_until and used <= self._storage_free_until
                self.untimed = self._granted = UNTIMED if has_room else 0
            return wait_ms
        self._check_next_request()
        if self.far_ahead(produced):
            self.blocked = self._produces_too_fast()
        else:
            self.blocked = self._storage_problem()
            produced.used = used
        return max(wait_ms, self.throttle(produced, MAX_PRODUCE))

    def count_timed(self, size: int, spent_ns: int) -> None:
        """Count a request that has skipped `begin`, but has timed itself. The next sample does not stand for it."""
        self.untimed -= 1
        self._granted -= 1
        self.produced.used += size
        self.request_time.used += spent_ns

    def _check_next_request(self) -> None:
        self._granted -= self.untimed
        self.untimed = 0

    def turn_max(self) -> int:
        """How many pipelined requests of one connection to handle at once, so that a burst does not hold the loop."""
        return max(TURN_REQUESTS_MIN, TURN_REQUESTS // max(1, self.connections))

    def far_ahead(self, rate: SharedRate) -> bool:
        """Whether muting does not suffice: the tenant has many connections, or opens new ones."""
        return rate.used > rate.free_until and rate.wait_ms(self._clock.monotonic_ms()) > self.config.throttle_max_ms

    def throttle(self, rate: SharedRate, setting: str) -> int:
        """The time for which to mute a client that has just used `rate`."""
        if rate.used <= rate.free_until or rate.limit is None:
            return 0
        value = rate.limit // NS_PER_PERCENT if setting == MAX_REQUEST else rate.limit
        return self.throttled(setting, value, rate.wait_ms(self._clock.monotonic_ms()))

    def controller_request(self) -> int:
        """Count a request that the controller handles, and return its throttle time."""
        return self._take(self._changes, MUTATION_RATE, self.config.mutation_rate)

    def login(self) -> int:
        """Count a login with valid credentials, and return its delay. A new connection does not escape a throttle."""
        wait_ms = self._take(self._logins, LOGIN_RATE, self.config.login_rate)
        pause_ms = 0 if self.pacer is None else self.pacer.charge(LOGIN_NS)
        return max(wait_ms, pause_ms, self.throttle(self.request_time, MAX_REQUEST))

    def _take(self, bucket: TokenBucket, setting: str, rate: int) -> int:
        now_ms = self._clock.monotonic_ms()
        if bucket.wait_ms(rate, now_ms) < self.config.throttle_max_ms:  # the debt ends soon after a flood does
            bucket.take(1, rate, now_ms)
        return self.throttled(setting, rate, bucket.wait_ms(rate, now_ms))

    # -- batches

    def admits(self, records: Any) -> bool:
        """Whether a batch of the current Produce request may be appended. If not, `batch_refusal` says why."""
        if self.blocked is not None:
            return False
        try:
            (producer_id,) = _unpack_producer_id(records)
        except (struct.error, TypeError):
            return True  # the log rejects it
        ids = self._producer_ids
        return producer_id in ids.current or producer_id < 0 or ids.admit(producer_id, self.tenant.limits.producer_ids)

    def batch_refusal(self) -> Refusal:
        reached = self.blocked or self._too_many_ids(self._producer_ids.writing)
        self.rejected(reached)
        # Producers retry REQUEST_TIMED_OUT until their delivery timeout, and give up on POLICY_VIOLATION.
        return reached.refusal(
            ErrorCode.REQUEST_TIMED_OUT if reached.setting == MAX_PRODUCE else ErrorCode.POLICY_VIOLATION
        )

    def add_dead_letters(self, size: int) -> str | None:
        """Count a batch that a broker is about to write for one of the tenant's share groups, or say why it cannot."""
        self._check_next_request()
        reached = self._produces_too_fast() if self.far_ahead(self.produced) else self._storage_problem()
        if reached is not None:
            return self.rejected(reached)
        self.produced.used += size
        return None

    def _produces_too_fast(self) -> LimitReached:
        assert self.produced.limit is not None
        return LimitReached(self.tenant.name, MAX_PRODUCE, self.produced.limit, "retry later")

    def _forget_storage_decision(self) -> None:
        self._check_next_request()
        self._storage_refusal = self._remote_storage_problem()
        is_free = self.tenant.limits.storage_bytes is None and self._storage_refusal is None
        self._storage_free_until = math.inf if is_free else -1

    def _remote_storage_problem(self) -> LimitReached | None:
        """Remote bytes grow by uploads, not by requests, so the last measurement decides."""
        limit = self.tenant.limits.remote_storage_bytes
        stored = self._held.remote_storage_bytes + self._others.remote_storage_bytes
        if limit is None or stored < limit:
            return None
        detail = f"it has {stored} bytes in remote storage. Delete topics or records, or ask for a higher limit"
        return LimitReached(self.tenant.name, MAX_REMOTE_STORAGE, limit, detail)

    def _storage_problem(self) -> LimitReached | None:
        """Measure again if the bytes produced since the last time may have filled the storage."""
        limit = self.tenant.limits.storage_bytes
        if limit is None or self._storage_refusal is not None or self.produced.used < self._storage_free_until:
            return self._storage_refusal
        here, factor = self._measure_storage()
        stored = here + self._others.storage_bytes
        if stored < limit:
            self._storage_free_until = self.produced.used + max(limit - stored, limit / STORAGE_STEPS) / factor
            return None
        detail = f"it stores {stored} bytes with all replicas. Delete topics or records, or ask for a higher limit"
        self._storage_refusal = LimitReached(self.tenant.name, MAX_STORAGE, limit, detail)
        self._storage_free_until = -1
        return self._storage_refusal

    # -- counts

    def connection_problem(self) -> str | None:
        """Why the tenant cannot have one more connection."""
        limit, used = self.tenant.limits.connections, self.connections + self._others.connections
        if limit is None or used < limit:
            return None
        detail = f"it has {used} connections. Close clients, or ask for a higher limit"
        return self.rejected(LimitReached(self.tenant.name, MAX_CONNECTIONS, limit, detail))

    def add_group(self, group_id: str) -> str | None:
        """Count a group that is about to be created, or say why it cannot be."""
        limit, used = self.tenant.limits.groups, self._held.groups + len(self._new_groups) + self._others.groups
        if limit is not None and used >= limit and group_id not in self._new_groups:
            detail = f"it has {used} groups. Delete groups, or ask for a higher limit"
            return self.rejected(LimitReached(self.tenant.name, MAX_GROUPS, limit, detail))
        self._new_groups.add(group_id)
        return None

    def add_producer_id(self, transactional_id: str | None) -> str | None:
        """Count an id that is about to be issued to an idempotent producer or for a new transactional id."""
        if transactional_id in self._new_transactional_ids:
            return None
        limit, others = self.tenant.limits.producer_ids, self._others
        issued = self._issued_ids() + others.issued_producer_ids
        used = max(issued, self._producer_ids.writing, others.writing_producer_ids)
        if limit is not None and used >= limit:
            return self.rejected(self._too_many_ids(used))
        if transactional_id is None:
            self._producer_ids.issue()
        else:
            self._new_transactional_ids.add(transactional_id)
        return None

    def _issued_ids(self) -> int:
        return self._producer_ids.issued + self._held.transactional_ids + len(self._new_transactional_ids)

    def _too_many_ids(self, used: int) -> LimitReached:
        detail = f"it uses {used} producer ids. Reuse producers, or ask for a higher limit"
        return LimitReached(self.tenant.name, MAX_PRODUCER_IDS, self.tenant.limits.producer_ids or 0, detail)

    # -- reporting

    def rejected(self, reached: LimitReached) -> str:
        """Count and log a rejection, and return its message. Many responses have no field for one."""
        self._rejections[reached.setting] = self._rejections.get(reached.setting, 0) + 1
        if self._log_is_due(reached.setting):
            log.warning("%s", reached.message)
            self.on_logged(reached, self._rejections[reached.setting])
        return reached.message

    def throttled(self, setting: str, value: int, wait_ms: int) -> int:
        """Cap, count and log a throttle time."""
        wait_ms = min(wait_ms, self.config.throttle_max_ms)
        if wait_ms:
            self._throttle_ms[setting] = self._throttle_ms.get(setting, 0) + wait_ms
            if self._log_is_due(f"throttled by {setting}"):
                log.info("%s", LimitReached(self.tenant.name, setting, value, "its clients are throttled").message)
        return wait_ms

    def _log_unsized(self, now_ms: int) -> None:
        """Producers must continue while the store is down, so the limit lapses. That must not go unnoticed."""
        limit, unsized = self.tenant.limits.remote_storage_bytes, self._held.unsized_partitions
        if limit is None or not unsized:
            if self._has_warned_of_unsized and limit is not None:
                log.info("tenant %s: %s counts this broker's partitions again", self.tenant.name, MAX_REMOTE_STORAGE)
            self._unsized_since_ms, self._has_warned_of_unsized = None, False
        elif self._unsized_since_ms is None:
            self._unsized_since_ms = now_ms
        elif not self._has_warned_of_unsized and now_ms - self._unsized_since_ms >= UNSIZED_GRACE_MS:
            self._has_warned_of_unsized = True
            log.warning(
                "tenant %s can exceed %s=%d: %d of its partitions are not counted until this broker has read their "
                "manifests from the store",
                *(self.tenant.name, MAX_REMOTE_STORAGE, limit, unsized),
            )

    def _log_is_due(self, subject: str) -> bool:
        now_ms = self._clock.monotonic_ms()
        if now_ms < self._log_due_ms.get(subject, now_ms):
            return False
        self._log_due_ms[subject] = now_ms + LOG_INTERVAL_MS
        return True
