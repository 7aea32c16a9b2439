"""Hints for the errors that a tenant's user gets, whose standard codes would point to another cause."""

from __future__ import annotations

from moldau.cli.common.errors import CliError, Exit, describe_error, kafka_error
from moldau.core.base.errors import ErrorCode, KafkaError

# Parts of the broker's texts.
_NAMES_THE_LIMIT = " is limited by "
_SUSPENDED = " is suspended"
_NOT_FOR_TENANTS = "is not available to a tenant"
_NO_PRODUCER_ID = " PID "  # librdkafka's text for a rejected InitProducerId

_LIMITS: dict[int, str] = {
    ErrorCode.POLICY_VIOLATION: "storage, groups or producer ids",
    ErrorCode.GROUP_MAX_SIZE_REACHED: "groups",
}
_DENIED_IDS = (ErrorCode.CLUSTER_AUTHORIZATION_FAILED, ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)


def describe_tenant_error(error: BaseException, tenant: str) -> CliError | None:
    """The error with a hint that fits a user of `tenant`; None if the usual description does."""
    known = describe_error(error)
    if known is None or known is error:
        return None
    text = known.message
    if _NOT_FOR_TENANTS in text:
        return CliError(text, code=known.code, hint="no ACL grants this: ask the cluster's operator")
    if _NAMES_THE_LIMIT in text or _SUSPENDED in text:
        return CliError(text, code=known.code)
    code = error.code if isinstance(error, KafkaError) else (kafka_error(error) or (0,))[0]
    limit = _LIMITS.get(code)
    if code in _DENIED_IDS and _NO_PRODUCER_ID in text:
        limit = "producer ids"
    if limit is None:
        return None
    hint = f"tenant {tenant} may have reached its limit on {limit}: `moldau tenant describe {tenant}` shows the usage"
    return CliError(text, code=known.code, hint=f"{hint}. Otherwise, {known.hint}" if known.hint else hint)


def check_own_name(tenant: str, who: str) -> None:
    """Reject a user or principal that is written with the prefix of the tenant that it is meant for."""
    from moldau.client.admin.tenant_limits import full_name_problem

    if tenant and (problem := full_name_problem(tenant, who)) is not None:
        raise CliError(problem, code=Exit.USAGE)
