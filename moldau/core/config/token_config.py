"""The settings of delegation tokens."""

from __future__ import annotations

from dataclasses import dataclass

from moldau.core.base.options import MS_PER_DAY, MS_PER_HOUR, option


@dataclass(frozen=True, slots=True, kw_only=True)
class DelegationTokenOptions:
    """The settings for delegation tokens, which are disabled without a secret key."""

    secret: str = option(
        "delegation.token.secret.key",
        "",
        nullable=True,
        secret=True,
        doc="The secret from which the secrets of delegation tokens are derived. Without it delegation tokens are "
        "disabled.",
    )
    lifetime_max_ms: int = option(
        "delegation.token.max.lifetime.ms",
        7 * MS_PER_DAY,
        at_least=1,
        doc="The maximum lifetime of a delegation token, including renewals.",
    )
    renewal_ms: int = option(
        "delegation.token.expiry.time.ms",
        MS_PER_DAY,
        at_least=1,
        doc="The time after which a delegation token expires if it is not renewed.",
    )
    check_interval_ms: int = option(
        "delegation.token.expiry.check.interval.ms",
        MS_PER_HOUR,
        at_least=1,
        doc="How often expired delegation tokens are removed.",
    )
