"""CreateAcls (API key 30): creates ACLs. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, int8, int16, int32, message, string, struct


@struct
class AclCreation:
    resource_type: int = int8()
    resource_name: str = string()
    resource_pattern_type: int = int8(default=3)
    principal: str = string()
    host: str = string()
    operation: int = int8()
    permission_type: int = int8()


@message("request", 30, "1-3", flexible="2+")
class CreateAclsRequest:
    creations: list[AclCreation] = array(AclCreation)


@struct
class AclCreationResult:
    error_code: int = int16()
    error_message: str | None = string(nullable="0+")


@message("response", 30, "1-3", flexible="2+")
class CreateAclsResponse:
    """A result per ACL, in request order."""

    throttle_time_ms: int = int32()
    results: list[AclCreationResult] = array(AclCreationResult)
