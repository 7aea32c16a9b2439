"""Compatibility, as clients ask for it."""

from __future__ import annotations

from tests.support.registry.registry_api import Api


def test_compatibility_is_checked_against_stored_versions(api: Api) -> None:
    api.register("s", '"int"')
    path = "/compatibility/subjects/s/versions"
    assert api.ask("POST", path, {"schema": '"long"'}) == (200, {"is_compatible": True})
    assert api.ask("POST", f"{path}/latest", {"schema": '"string"'}) == (200, {"is_compatible": False})
    status, found = api.ask("POST", f"{path}/1?verbose=true", {"schema": '"string"'})
    assert (status, found["is_compatible"]) == (200, False)
    assert "{errorType:'TYPE_MISMATCH'" in found["messages"][0]
    assert found["messages"][1] == "{oldSchemaVersion: 1}"
    assert api.ask("POST", f"{path}?verbose=true", {"schema": '"int"'}) == (
        200,
        {"is_compatible": True, "messages": []},
    )
    assert api.ask("POST", f"{path}/7", {"schema": '"int"'}) == (404, 40402)
    assert api.ask("POST", "/compatibility/subjects/new/versions/latest", {"schema": '"int"'})[1]["is_compatible"]
    assert api.ask("POST", "/subjects/s/versions", {"schema": '"string"'}) == (409, 40901)


def test_an_invalid_schema_is_explained_with_verbose(api: Api) -> None:
    path = "/compatibility/subjects/s/versions"
    assert api.ask("POST", path, {"schema": "{"}) == (422, 42201)
    status, found = api.ask("POST", f"{path}?verbose=true", {"schema": "{"})
    assert (status, found["is_compatible"]) == (200, False)
    assert found["messages"][0].startswith("Invalid schema")
