"""The first digits of a refusal's number are its HTTP status."""

from __future__ import annotations

from moldau.registry import errors


def test_registry_errors_have_their_http_status_and_code() -> None:
    assert (errors.subject_not_found("s").status, errors.subject_not_found("s").code) == (404, 40401)
    assert errors.incompatible("s", ["a", "b"]).status == 409
    assert errors.invalid_schema("x").status == 422
    assert errors.RegistryError(errors.NO_LEADER, "x").status == 500
    assert errors.RegistryError(401, "x").status == 401
