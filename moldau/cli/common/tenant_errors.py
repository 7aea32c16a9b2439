"""Adds hints to the errors of a tenant's users, for whom the standard hints would suggest the wrong cause."""

from __future__ import annotations

from typing import TYPE_CHECKING

from moldau.cli.common.errors import CliError, Exit, describe_error

if TYPE_CHECKING:
    from moldau.client.config import Connection

# Fragments of the broker's error messages.
_NAMES_THE_LIMIT = " is limited by "
_SUSPENDED = " is suspended"
_NOT_FOR_TENANTS = "is not available to a tenant"


def describe_tenant_error(error: BaseException, connection: Connection) -> CliError | None:
    """Return the error with a hint for a tenant's user, or None if the standard description is right."""
    from moldau.client.diagnostics.shared_topics import READ_ONLY, share_aware_advice
    from moldau.client.diagnostics.tenant_limits import limit_note

    known = describe_error(error)
    if known is None or known is error:
        return None
    text = known.message
    if _NOT_FOR_TENANTS in text:
        return CliError(text, code=known.code, hint="no ACL grants this: ask the cluster's operator")
    if READ_ONLY in text or (connection.tenant and (_NAMES_THE_LIMIT in text or _SUSPENDED in text)):
        return CliError(text, code=known.code)
    if known.hint and (advice := share_aware_advice(connection, text, known.hint)) != known.hint:
        return CliError(text, code=known.code, hint=advice)
    hint = limit_note(connection, text).removesuffix(".")
    if not hint:
        return None
    return CliError(text, code=known.code, hint=f"{hint}. Otherwise, {known.hint}" if known.hint else hint)


def check_own_name(tenant: str, who: str) -> None:
    """Raise CliError if a user or principal name already includes the prefix of its tenant."""
    from moldau.client.admin.tenant_limits import full_name_problem

    if tenant and (problem := full_name_problem(tenant, who)) is not None:
        raise CliError(problem, code=Exit.USAGE)
